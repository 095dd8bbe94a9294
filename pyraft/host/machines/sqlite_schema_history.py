"""SchemaHistory: the writing statements that `schema` has had in the life of a SQLite state.

It tells a seed that the state has got already from one that a deploy has added. It is kept in the negative ids of
`pyraft_saved`: -1 says that the history is complete, and each other id is the digest of a statement. A state without a
complete history takes the `schema` of its next save for one.
"""

from __future__ import annotations

import re
from hashlib import blake2b
from typing import Final

from pyraft.host.machines.sqlite_connection import StateConnection

_COMMENT_OR_TOKEN: Final = re.compile(r"""--[^\n]*|/\*.*?\*/|('[^']*'|"[^"]*"|\w+|[^\s;])""", re.DOTALL)
_COMPLETE: Final = -1
_ADD: Final = "INSERT OR IGNORE INTO pyraft_saved VALUES (?, x'')"


class SchemaHistory:
    """The history as of the start, and the `writes` of the present `schema` to add to it.

    While `set_up_connection` seeds the state, there is no history, so that its seeds can be moved into `schema`.
    """

    def __init__(self, connection: StateConnection, writes: list[str], *, is_seeded_by_set_up: bool) -> None:
        self._connection = connection
        self._ids = {sql: _id_of(sql) for sql in writes}
        self._had = {number for (number,) in connection.query("SELECT id FROM pyraft_saved WHERE id < 0")}
        self._changes: list[tuple[str, tuple[int, ...]]] = (
            [("DELETE FROM pyraft_saved WHERE id < 0", ())]
            if is_seeded_by_set_up
            else [(_ADD, (number,)) for number in sorted({_COMPLETE, *self._ids.values()} - self._had)]
        )

    def is_new(self, sql: str) -> bool:
        """Return True if it is certain that no earlier `schema` had this statement."""
        return _COMPLETE in self._had and self._ids[sql] not in self._had

    def add(self, sql: str) -> None:
        """Note a statement that has run on a saved state. Call this in the statement's transaction."""
        if self.is_new(sql):
            self._connection.query(_ADD, self._ids[sql])

    def take_changes(self) -> list[tuple[str, tuple[int, ...]]]:
        """Return the statements, with their parameters, that the first save has to run; none for later saves."""
        changes, self._changes = self._changes, []
        return changes


def _id_of(sql: str) -> int:
    """Return an id below -1 that depends neither on comments, nor on spaces and case outside quotes."""
    tokens = (token if token[0] in "'\"" else token.lower() for token in _COMMENT_OR_TOKEN.findall(sql) if token)
    return -2 - int.from_bytes(blake2b(" ".join(tokens).encode(), digest_size=7).digest())
