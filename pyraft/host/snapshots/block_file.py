"""A file-like reader for a snapshot file."""

from __future__ import annotations

import io
from collections.abc import Iterator


class BlockFile(io.RawIOBase):
    """A raw binary stream that reads the blocks yielded by `blocks`, in order."""

    def __init__(self, blocks: Iterator[bytes]) -> None:
        self._blocks = blocks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        """Return True, since the stream is always readable."""
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        """Copy the next bytes into `buffer`, and return their number; 0 at the end of the file."""
        if not self._rest:
            self._rest = memoryview(next(self._blocks, b""))
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size
