"""crc32: zlib-ng's implementation if it is installed (the `fast` extra), or else zlib's. The results are equal."""

from __future__ import annotations

import importlib
import importlib.util
import zlib
from typing import Final, Protocol


class Checksum(Protocol):
    """The signature of `zlib.crc32`."""

    def __call__(self, data: bytes | bytearray | memoryview, before: int = 0, /) -> int:
        """Return the CRC-32 of `data`, continuing from the running checksum `before`."""
        ...


crc32: Final[Checksum] = (
    importlib.import_module("zlib_ng.zlib_ng").crc32 if importlib.util.find_spec("zlib_ng") else zlib.crc32
)
