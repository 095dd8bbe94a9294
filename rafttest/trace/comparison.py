"""The comparison of an output with the expected one.

Everything counts but three things: log lines, whose texts are each implementation's own; spaces at the ends of lines;
and `ok`, which stands for an output of nothing but log lines. An expected block without any line is no `ok`: it has
been forgotten or deleted.
"""

from __future__ import annotations

import difflib
import re
from itertools import zip_longest
from typing import Final

_LOG_LINE: Final = re.compile(r"[ \t]*(?:DEBUG|INFO|WARN|ERROR|FATAL) ")

_MOST_LINES: Final = 1000
"""The time of difflib grows with the square of the lines."""


def significant_lines(output: str) -> list[str]:
    """The lines of `output` that count, as they count."""
    if not output:
        return []
    lines = output.split("\n")
    if lines[-1] == "":
        lines.pop()
    kept = [line.rstrip(" ") for line in lines if _LOG_LINE.match(line) is None]
    return kept if kept else ["ok"]


def unified_diff(expected: str, actual: str) -> list[str]:
    """The difference between the lines that count; of long outputs, only where it begins."""
    old, new = significant_lines(expected), significant_lines(actual)
    notes = []
    if max(len(old), len(new)) > _MOST_LINES and old != new:
        first = next(at for at, (one, other) in enumerate(zip_longest(old, new)) if one != other)
        shown = slice(max(first - 3, 0), max(first - 3, 0) + _MOST_LINES)
        old, new = old[shown], new[shown]
        notes = [f"(only {_MOST_LINES} lines from line {shown.start + 1} of the output are shown)"]
    return [*map(visible, difflib.unified_diff(old, new, "expected", "actual", lineterm="")), *notes]


def visible(line: str) -> str:
    """`line` with escapes for what a terminal would not show, or would obey."""
    return "".join([c if c.isprintable() else c.encode("unicode_escape").decode("ascii") for c in line])
