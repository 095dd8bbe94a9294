"""ConnectionSettings: the state of a SQLite connection that is not in the database, so a snapshot or restart loses it.

A copy of the settings has two uses: to transfer them to the new connection after a snapshot is installed, and to undo a
request's changes to them when the request ends.

A copy holds pragmas, TEMP objects and attached databases. `StateConnection.hand_over` itself transfers the rest:
functions, collations, the authorizer, handlers, limits, extensions, `row_factory` and `text_factory`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from os.path import isabs
from typing import Any, Final, NamedTuple

Query = Callable[..., list[Any]]
"""Runs a statement with its parameters, and returns the rows as tuples."""

_PRAGMAS: Final = (
    *("analysis_limit", "automatic_index", "busy_timeout", "cache_size", "cell_size_check", "count_changes"),
    *("foreign_keys", "full_column_names", "ignore_check_constraints", "journal_size_limit", "legacy_alter_table"),
    *("max_page_count", "mmap_size", "recursive_triggers", "reverse_unordered_selects", "secure_delete"),
    *("short_column_names", "synchronous", "temp_store", "threads", "trusted_schema", "writable_schema", "query_only"),
)
_OBJECTS: Final = (
    "SELECT type, name, sql FROM sqlite_temp_master WHERE sql NOT NULL AND substr(name, 1, 7) NOT IN "
    "('pyraft_', 'sqlite_') ORDER BY rowid"
)
_VIRTUAL: Final = "CREATE VIRTUAL TABLE "
_CREATE: Final = re.compile(r"^CREATE (?=TABLE|VIEW|TRIGGER)")


class _Temporary(NamedTuple):
    kind: str
    name: str
    sql: str
    rows: list[Any]


@dataclass(frozen=True, slots=True)
class ConnectionSettings:
    """Pragmas, attached databases, and TEMP objects with their rows."""

    pragmas: dict[str, int]
    attached: dict[str, str]
    temporary: list[_Temporary]

    @staticmethod
    def of(query: Query) -> ConnectionSettings:
        """Read the current settings of the connection that `query` runs on."""
        # after `deserialize`, an in-memory database has a file name that is not a path
        listed = query("PRAGMA database_list")
        attached = {name: file if isabs(file) else "" for number, name, file in listed if number > 1}
        temporary = [_Temporary(kind, name, sql, _rows(query, kind, name, sql)) for kind, name, sql in query(_OBJECTS)]
        return ConnectionSettings(_pragmas(query), attached, temporary)

    def in_memory(self, query: Query) -> list[str]:
        """Return the names of the attached in-memory databases that are not empty."""
        names = [name for name, file in self.attached.items() if not file]
        return [name for name in names if query(f"PRAGMA {quoted(name)}.page_count")[0][0]]

    def put(self, query: Query) -> list[str]:
        """Apply these settings to a connection; return human-readable descriptions of what had to be changed."""
        changed = []
        for name, value in _pragmas(query).items():
            if value != (wanted := self.pragmas[name]):
                changed.append(f"PRAGMA {name}")
                query(f"PRAGMA {name}={'FAST' if (name, wanted) == ('secure_delete', 2) else wanted}")
        present = ConnectionSettings.of(query)
        for name, file in self.attached.items():
            if name not in present.attached:
                query(f"ATTACH ? AS {quoted(name)}", file)
        if present.temporary != self.temporary:
            changed.append("a TEMP table, view or trigger")
            query("PRAGMA defer_foreign_keys=ON")  # the tables may refer to each other
            for one in present.temporary:
                query(f"DROP {one.kind} IF EXISTS temp.{quoted(one.name)}")
            for one in sorted(self.temporary, key=lambda one: one.kind == "trigger"):
                _create(query, one)
            query("PRAGMA defer_foreign_keys=OFF")
        return changed


def temporary_tables(query: Query) -> list[str]:
    """Return the names of the application's TEMP tables and views, in lower case."""
    return [name.lower() for kind, name, _ in query(_OBJECTS) if kind in ("table", "view")]


def _pragmas(query: Query) -> dict[str, int]:
    found = {name: rows[0][0] for name in _PRAGMAS if (rows := query(f"PRAGMA {name}"))}
    return {**found, "case_sensitive_like": query("SELECT 'a' NOT LIKE 'A'")[0][0]}  # that pragma cannot be read


def _columns(query: Query, table: str) -> list[str]:
    return [quoted(column[1]) for column in query(f"PRAGMA temp.table_info({quoted(table)})")]


def _rows(query: Query, kind: str, name: str, sql: str) -> list[Any]:
    if kind != "table" or sql.startswith(_VIRTUAL):  # a virtual table keeps its rows in ordinary tables
        return []
    return query(f"SELECT {', '.join(_columns(query, name))} FROM temp.{quoted(name)}")


def _create(query: Query, one: _Temporary) -> None:
    if one.sql.startswith(_VIRTUAL):
        query(f"{_VIRTUAL}temp.{one.sql.removeprefix(_VIRTUAL)}")
    elif one.kind == "table" and _columns(query, one.name):  # a virtual table has already created this table
        query(f"DELETE FROM temp.{quoted(one.name)}")
    else:
        query(_CREATE.sub("CREATE TEMP ", one.sql))
    for row in one.rows:
        query(f"INSERT INTO temp.{quoted(one.name)} VALUES ({', '.join('?' * len(row))})", *row)


def quoted(name: str) -> str:
    """Return `name` as an identifier of SQL."""
    return '"' + name.replace('"', '""') + '"'
