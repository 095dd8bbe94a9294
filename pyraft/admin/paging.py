"""Pagination of sorted names, with cursors.

A name can be too long for a URL. So a cursor holds a start name of limited length, and the number of names to skip from
there. That number is 0 unless the previous page ended with a long name.
"""

from __future__ import annotations

import base64
import heapq
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Self

MAX_ROWS: Final = 1000
DEFAULT_ROWS: Final = 100
_START_BYTES: Final = 512


@dataclass(frozen=True, slots=True)
class Wanted:
    """A page request: up to `limit` UTF-8 names with `prefix`, beginning at `start` and skipping the first `skip`."""

    prefix: bytes = b""
    limit: int = DEFAULT_ROWS
    start: bytes = b""
    skip: int = 0

    @classmethod
    def after(cls, cursor: str, prefix: str, limit: int) -> Self:
        """Return the request for the page after `cursor`, or for the first page if it is empty. Raises ValueError."""
        skip, dot, start = (cursor or "0.").partition(".")
        if not (dot and skip.isdecimal() and len(skip) < 10):
            raise ValueError("no cursor")
        return cls(prefix.encode(), limit, base64.b64decode(f"{start}{'=' * (-len(start) % 4)}", "-_", True), int(skip))

    @property
    def first(self) -> bytes:
        """The inclusive lower bound for the names on this page."""
        return max(self.prefix, self.start)

    def among(self, names: Iterable[bytes]) -> tuple[list[bytes], str | None]:
        """Select this page from the unsorted `names`. Return it and the next page's cursor (None on the last page)."""
        first, end, count = self.first, self.prefix + b"\xff", self.skip + self.limit
        found = heapq.nsmallest(count + 1, [name for name in names if first <= name < end])
        if len(found) <= count:
            return found[self.skip :], None
        last = found[count - 1]
        start = self.start_after(last)
        return found[self.skip : count], cursor_of(start, sum(start <= name <= last for name in found))

    def start_after(self, last: bytes) -> bytes:
        """Return the `start` of the page that follows the name `last`."""
        return max(self.prefix, last + b"\0" if len(last) < _START_BYTES else last[:_START_BYTES])


def cursor_of(start: bytes, skip: int) -> str:
    """Encode `start` and `skip` as a cursor, which `Wanted.after` parses."""
    return f"{skip}.{base64.urlsafe_b64encode(start).decode().rstrip('=')}"
