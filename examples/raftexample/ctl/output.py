"""Output: tables for people, JSON for programs."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Sequence
from typing import Final

from pyraft.user_input import for_terminal, printable, printable_lines

_LONGEST: Final = 60
"""Characters of a value in a table."""


class Output:
    """Prints what a command has found, in one of two ways."""

    def __init__(self, *, is_json: bool) -> None:
        self.is_json = is_json

    def show(self, said: object, text: str = "") -> None:
        """Print `said` as a line of JSON, or `text` if that was not asked for and there is any."""
        if self.is_json:
            print(json.dumps(said), flush=True)
        elif text:
            print(printable_lines(text), flush=True)

    def rows(
        self, names: Sequence[str], rows: Sequence[Sequence[object]], said: Iterable[object], *, is_first: bool
    ) -> None:
        """Print a part of a long table, with its names above the first; or `said`, a line of JSON for each row."""
        if self.is_json:
            for one in said:
                self.show(one)
            return
        lines = table(names, rows).splitlines()
        print("\n".join(lines if is_first else lines[1:]))

    def value(self, said: object, value: bytes) -> None:
        """Print a value and the end of the line: just as it is, unless a terminal would obey it."""
        if self.is_json:
            self.show(said)
        else:
            sys.stdout.buffer.write(for_terminal(value, sys.stdout) + b"\n")
            sys.stdout.flush()


def table(names: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    """Return rows with aligned columns below their names."""
    cells = [list(names), *(["" if cell is None else printable(str(cell)) for cell in row] for row in rows)]
    widths = [max(len(row[place]) for row in cells) for place in range(len(names))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in cells
    )


def readable(data: bytes) -> str:
    """Return bytes for a terminal: without control characters, and cut if they are many."""
    return printable(data, _LONGEST)
