"""Streaming MessagePack, for a snapshot that must not be held in memory all at once.

msgspec encodes and decodes only whole values. So this module writes and reads the headers of the few large containers,
and msgspec handles their contents.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import IO, Final

ARRAY: Final = ((0x90, 0), (0xDC, 2), (0xDD, 4))
MAP: Final = ((0x80, 0), (0xDE, 2), (0xDF, 4))
BYTES: Final = ((0xC4, 1), (0xC5, 2), (0xC6, 4))
Kind = tuple[tuple[int, int], ...]
"""A type's header formats, as (first byte, size of the length field). Size 0: the length is in the first byte."""

_SHORT: Final = 16
"""Lengths below this fit into the first byte of an array or a map."""
_TEXT_SIZES: Final = {0xD9: 1, 0xDA: 2, 0xDB: 4}
_INTEGER_SIZES: Final = {0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8, 0xD0: 1, 0xD1: 2, 0xD2: 4, 0xD3: 8}
_SKIPPED_AT_ONCE: Final = 1 << 20


class Pieces:
    """A lazy stream of byte chunks, regenerated on each iteration. Calling it returns all chunks joined."""

    def __init__(self, make: Callable[[], Iterable[bytes]]) -> None:
        self._make = make

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._make())

    def __call__(self) -> bytes:
        """Return the pieces, joined."""
        return b"".join(self)


def head(kind: Kind, length: int) -> bytes:
    """Return the shortest header for a value of `length`, as msgspec does. Raises OverflowError from 4 GiB on."""
    for first, size in kind:
        if size == 0 and length < _SHORT:
            return bytes((first + length,))
        if size > 0 and length < 256**size:
            return bytes((first,)) + length.to_bytes(size)
    raise OverflowError(f"MessagePack cannot hold a length of {length}")


class Reader:
    """Reads MessagePack from the next `size` bytes of a file. All methods raise ValueError on unexpected data."""

    def __init__(self, file: IO[bytes], size: int) -> None:
        self._file = file
        self.left = size

    def take(self, size: int) -> bytes:
        """Read exactly `size` raw bytes."""
        data = self._file.read(size) if size <= self.left else b""
        if len(data) != size:
            raise ValueError("it is cut short")
        self.left -= size
        return data

    def skip(self, size: int) -> None:
        """Skip `size` bytes."""
        for start in range(0, size, _SKIPPED_AT_ONCE):
            self.take(min(_SKIPPED_AT_ONCE, size - start))

    def length(self, kind: Kind) -> int:
        """Read a header of type `kind`, and return the length that it declares."""
        found = self.take(1)[0]
        for first, size in kind:
            if size == 0 and first <= found < first + _SHORT:
                return found - first
            if found == first:
                return int.from_bytes(self.take(size))
        raise ValueError(f"it has the byte {found:#x} in place of a length")

    def integer(self) -> int:
        """Read an integer."""
        found = self.take(1)
        if found[0] in _INTEGER_SIZES:
            return int.from_bytes(self.take(_INTEGER_SIZES[found[0]]), signed=found[0] >= 0xD0)
        if 0x80 <= found[0] < 0xE0:
            raise ValueError(f"it has the byte {found[0]:#x} in place of an integer")
        return int.from_bytes(found, signed=True)

    def text(self) -> str:
        """Read a string."""
        found = self.take(1)[0]
        if found in _TEXT_SIZES:
            return self.take(int.from_bytes(self.take(_TEXT_SIZES[found]))).decode()
        if not 0xA0 <= found < 0xC0:
            raise ValueError(f"it has the byte {found:#x} in place of a string")
        return self.take(found - 0xA0).decode()
