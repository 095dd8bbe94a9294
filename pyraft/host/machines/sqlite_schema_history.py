"""SchemaHistory: the tables and the writing statements that `schema` has had in the life of a SQLite state.

It tells a seed that the state has got already from one that a deploy has added. Row 3 of `pyraft_saved` holds it, as a
JSON object with two sorted lists: `tables`, the names in lower case, and `writes`, the digests of the statements. A
state without that row has an empty history.
"""

from __future__ import annotations

import json
import re
from hashlib import blake2b
from typing import Final

from pyraft.host.machines.sqlite_connection import WRITING_VERBS, StateConnection, verb_of

_COMMENT_OR_TOKEN: Final = re.compile(r"""--[^\n]*|/\*.*?\*/|('[^']*'|"[^"]*"|\w+|[^\s;])""", re.DOTALL)
_CREATED: Final = re.compile(r"""create (?:virtual )?table (?:if not exists )?(?:main \. )?["'`\[]? ?(\w+)""", re.I)


class SchemaHistory:
    """The history as of the last save, and the present `schema` to add to it."""

    def __init__(self, connection: StateConnection, statements: list[str]) -> None:
        rows = connection.query("SELECT data FROM pyraft_saved WHERE id = 3")
        stored = json.loads(rows[0][0]) if rows else {"tables": [], "writes": []}
        self._tables, self._writes = set(stored["tables"]), set(stored["writes"])
        created = (_CREATED.match(_normalized(sql)) for sql in statements if verb_of(sql) == "CREATE")
        tables = self._tables | {found[1].lower() for found in created if found}
        self._digests = {sql: _digest(sql) for sql in statements if verb_of(sql) in WRITING_VERBS}
        extended = {"tables": sorted(tables), "writes": sorted(self._writes.union(self._digests.values()))}
        self.unsaved = b"" if extended == stored else json.dumps(extended).encode()
        """What the next save has to store; empty if the present `schema` adds nothing."""

    def is_new(self, sql: str, table: str) -> bool:
        """Return True if an earlier `schema` has created `table`, and none had this writing statement.

        Of another table, nothing is known: `set_up_connection` may have seeded it with the same rows.
        """
        return table.lower() in self._tables and self._digests[sql] not in self._writes


def _normalized(sql: str) -> str:
    """Return a statement without comments, in lower case outside quotes, with one space between its tokens."""
    return " ".join(token if token[0] in "'\"" else token.lower() for token in _COMMENT_OR_TOKEN.findall(sql) if token)


def _digest(sql: str) -> str:
    return blake2b(_normalized(sql).encode(), digest_size=8).hexdigest()
