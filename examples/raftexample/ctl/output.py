"""Output: tables for people, JSON for programs."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Sequence
from typing import Final

from pyraft.user_input import for_terminal, printable, printable_lines

_LONGEST: Final = 60
"""Maximum characters that `readable` shows of a key or value."""


class Output:
    """Prints command results as text or JSON."""

    def __init__(self, *, is_json: bool) -> None:
        self.is_json = is_json

    def show(self, document: object, text: str = "") -> None:
        """Print `document` as one line in JSON mode; otherwise print `text`, if any."""
        if self.is_json:
            print(json.dumps(document), flush=True)
        elif text:
            print(printable_lines(text), flush=True)

    def rows(
        self, names: Sequence[str], rows: Sequence[Sequence[object]], document: Iterable[object], *, is_first: bool
    ) -> None:
        """Print one page of a table, with the header if `is_first`. In JSON mode, print each item of `document`."""
        if self.is_json:
            for one in document:
                self.show(one)
            return
        lines = table(names, rows).splitlines()
        print("\n".join(lines if is_first else lines[1:]))

    def value(self, document: object, value: bytes) -> None:
        """Print `document` in JSON mode, otherwise `value` and a newline. `value` is escaped only for a terminal."""
        if self.is_json:
            self.show(document)
        else:
            sys.stdout.buffer.write(for_terminal(value, sys.stdout) + b"\n")
            sys.stdout.flush()


def table(names: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    """Format `rows` as aligned columns under the headers `names`."""
    cells = [list(names), *(["" if cell is None else printable(str(cell)) for cell in row] for row in rows)]
    widths = [max(len(row[place]) for row in cells) for place in range(len(names))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in cells
    )


def readable(data: bytes) -> str:
    """Format bytes for a terminal: escape control characters and truncate long data."""
    return printable(data, _LONGEST)
