"""Program: what a statement would do, as SQLite compiles it together with its triggers, views and defaults.

Source: sqlite.org/opcode.html.
"""

from __future__ import annotations

import re
import sqlite3
from collections import defaultdict
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple

MAIN: Final = 0
"""The number of the database `main`."""
_PURE_PLACES: Final = {0x04: "a CHECK constraint", 0x08: "a generated column"}
"""By operand P5 of the opcode PureFunc (sqlite3NotPureFunc in vdbeaux.c). Any other value means an index."""
_COMPILED: Final = count()


class Instruction(NamedTuple):
    """An opcode with its operands."""

    code: str
    p1: int
    p2: int
    p3: int
    p4: Any
    p5: Any


class Program(list[Instruction]):
    """The instructions of a statement. There are none if it does not compile."""

    def __init__(self, connection: sqlite3.Connection, sql: str) -> None:
        """Compile `sql` without running it."""
        factory = connection.text_factory
        connection.text_factory = partial(str, encoding="utf-8", errors="replace")  # literals of any bytes
        try:
            with suppress(sqlite3.Error):
                self.extend(Instruction(*row[1:7]) for row in _explain(connection, sql))
        finally:
            connection.text_factory = factory

    def having(self, *codes: str) -> list[Instruction]:
        """Return the instructions that have one of these opcodes."""
        return [one for one in self if one.code in codes]

    def databases(self, *, written: bool) -> set[int]:
        """Return the numbers of the databases that it writes to, or of those that it only reads."""
        return {one.p1 for one in self.having("Transaction") if bool(one.p2) == written}

    def calls(self) -> list[tuple[str, str]]:
        """Return the name of each function that it calls, and the place if that allows only pure functions."""
        return [
            (p4.partition("(")[0].lower(), _PURE_PLACES.get(int(p5), "an index") if code == "PureFunc" else "")
            for code, _, _, _, p4, p5 in self.having("Function", "PureFunc")
        ]


def _explain(connection: sqlite3.Connection, sql: str) -> list[Any]:
    # The comment avoids the cache of statements, in which an EXPLAIN would not notice a change of the schema.
    explain = partial(sqlite3.Cursor(connection).execute, f"EXPLAIN /* {next(_COMPILED)} */ {sql}")
    try:
        rows = explain(defaultdict(lambda: None))
    except sqlite3.ProgrammingError:  # The parameters have no names. Only an error of sqlite3 tells their number.
        try:
            rows = explain()
        except sqlite3.ProgrammingError as error:
            needed = re.search(r"uses ([0-9]+)", str(error))
            rows = explain([None] * int(needed[1] if needed else 0))
    return rows.fetchall()
