"""Caches the parsed header lines of a connection, so that repeated headers need not be parsed again.

Most clients send the same headers with every request, apart from the length. If the request line is also simple,
parsing again would give the same result. Only the parsing is cached: each request is still checked individually.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from ..api.pages import FAST_PATH

Head = tuple[str, str, Mapping[str, str], int, int]
"""A parsed request head: (method, path, headers, head size, body size). Use only the last field for the body size,
because `Content-Length` in the cached headers may come from an earlier request.
"""

_MAX_BYTES: Final = 4096
"""The maximum size of a block of header lines that a connection caches."""
_KEY: Final = rb"/(?!-/)[\w/.%~:@,=+-]{1,1024}(?:\?[\w=.]{1,64})?"
_PLAIN_LINE: Final = re.compile(rb"(GET|PUT|DELETE) (%b|%b) HTTP/1\.1(?=\r\n)" % (_KEY, FAST_PATH.pattern.encode()))
_LENGTH: Final = re.compile(rb"\r\n(?i:content-length): ([0-9]{1,7})\r\n")
_DIGITS: Final = re.compile(rb"[0-9]{1,7}")


class _Known:
    """A cached block of header lines, from the end of the request line to the body, with its parsed form."""

    __slots__ = ("after", "before", "headers", "length", "lines", "method")

    def __init__(self, method: str, lines: bytes, headers: Mapping[str, str], length: int) -> None:
        self.method = method
        self.lines = lines
        self.headers = headers
        self.length = length
        found = _LENGTH.search(lines)
        self.before = lines[: found.start(1)] if found is not None else b""
        """The header bytes before the Content-Length digits; empty if that header is absent or unusually formatted."""
        self.after = lines[found.end(1) :] if found is not None else b""


class Heads:
    """Caches the most recent simple head of each method on one connection."""

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: dict[bytes, _Known] = {}

    def keep(self, data: bytes, head: Head) -> None:
        """Cache `head`, which the parser found at the start of `data`, unless it is unusual or too large."""
        method, _, headers, size, length = head
        line = _PLAIN_LINE.match(data)
        if line is not None and size - line.end() <= _MAX_BYTES:
            self._known[line[1]] = _Known(method, data[line.end() : size], headers, length)

    def find(self, data: bytes) -> Head | None:
        """Return the head at the start of `data` if it matches a cached one; None if it needs the parser."""
        line = _PLAIN_LINE.match(data)
        if line is None or (known := self._known.get(line[1])) is None:
            return None
        if known.method != "GET" and b"?" in line[2]:  # The fast path serves no write with a query.
            return None
        begin = line.end()
        if data.startswith(known.lines, begin):
            return known.method, line[2].decode(), known.headers, begin + len(known.lines), known.length
        if not known.before or not data.startswith(known.before, begin):
            return None
        digits = _DIGITS.match(data, begin + len(known.before))
        if digits is None or not data.startswith(known.after, digits.end()):
            return None
        return known.method, line[2].decode(), known.headers, digits.end() + len(known.after), int(digits[0])
