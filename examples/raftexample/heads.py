"""Heads: the header lines that a connection has sent before need not be parsed again.

Most clients send the same lines with each request, but for the length. If the request line is a plain one too, the
parser would only repeat what it has said. Nothing is concluded from the headers here: each request is checked anew.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

Head = tuple[str, str, Mapping[str, str], int, int]
"""Method, path, headers, the size of the head, and that of the body. Only the last says how long the body is: the
`Content-Length` among the headers may be that of an earlier request."""

_MAX_BYTES: Final = 4096
"""Of the header lines that a connection keeps."""
_PLAIN_LINE: Final = re.compile(rb"(GET|PUT) (/(?!-/)[\w/.%~:@,=+-]{1,1024}) HTTP/1\.1(?=\r\n)")
_LENGTH: Final = re.compile(rb"\r\n(?i:content-length): ([0-9]{1,7})\r\n")
_DIGITS: Final = re.compile(rb"[0-9]{1,7}")


class _Known:
    """Header lines, from the end of the request line to the body, and what the parser has made of them."""

    __slots__ = ("after", "before", "headers", "length", "lines", "method")

    def __init__(self, method: str, lines: bytes, headers: Mapping[str, str], length: int) -> None:
        self.method = method
        self.lines = lines
        self.headers = headers
        self.length = length
        found = _LENGTH.search(lines)
        self.before = lines[: found.start(1)] if found is not None else b""
        """The lines up to the digits of the length; empty if there are none, or they are written in an unusual way."""
        self.after = lines[found.end(1) :] if found is not None else b""


class Heads:
    """The last usual head of a GET, and that of a PUT, on one connection."""

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: dict[bytes, _Known] = {}

    def keep(self, data: bytes, head: Head) -> None:
        """Take note that the parser has found `head` at the beginning of `data`."""
        method, _, headers, size, length = head
        line = _PLAIN_LINE.match(data)
        if line is not None and size - line.end() <= _MAX_BYTES:
            self._known[line[1]] = _Known(method, data[line.end() : size], headers, length)

    def find(self, data: bytes) -> Head | None:
        """Return the head with which `data` begins; None if that takes the parser."""
        line = _PLAIN_LINE.match(data)
        if line is None or (known := self._known.get(line[1])) is None:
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
