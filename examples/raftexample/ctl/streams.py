"""The standard streams. One that is closed, full or endless changes neither the exit status nor the data."""

from __future__ import annotations

import io
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, cast

from ..client import RefusedError

_BLOCK_BYTES: Final = 1 << 20
_REFUSED_BYTES: Final = 64 << 20
"""Far above a node's limit, because a transaction in UTF-16 or with escapes shrinks before it is sent."""


def read_input() -> bytes:
    """Return the standard input. Raises RefusedError if it is closed or too large."""
    if sys.stdin is None:
        raise RefusedError("the standard input is closed")
    stream, data, block = cast(io.BufferedIOBase, sys.stdin.buffer), bytearray(), bytearray(_BLOCK_BYTES)
    while len(data) < _REFUSED_BYTES:
        # `read` would hide a terminal's end, which comes only once, and `read1` returns b"" for "no data yet" too.
        count: int | None = stream.readinto1(block)
        if count is None:  # The input is non-blocking.
            time.sleep(0.01)
        elif count:
            data += block[:count]
        else:
            return bytes(data)
    raise RefusedError("the standard input is too large: a node takes at most 1 MiB")


def write_error(text: str) -> None:
    """Write to the standard error, if that is possible."""
    if sys.stderr is not None:
        with suppress(OSError):
            sys.stderr.write(text)


@contextmanager
def guarded_streams() -> Iterator[None]:
    """Keep Python and argparse from reacting to a broken output stream in their own ways."""
    if sys.stderr is None:
        sys.stderr = io.StringIO()  # Otherwise argparse would print its usage among the data.
    try:
        yield
    finally:
        for name, stream in (("stdout", sys.stdout), ("stderr", sys.stderr)):
            try:
                if stream is not None:
                    stream.flush()
            except (OSError, ValueError):
                setattr(sys, name, io.StringIO())  # Otherwise Python would try again at its exit, and end with 120.
