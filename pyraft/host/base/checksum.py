"""crc32: that of zlib-ng if it is installed (the extra `fast`), or else zlib's. Both give the same numbers."""

from __future__ import annotations

import importlib
import importlib.util
import zlib
from typing import Final, Protocol


class Checksum(Protocol):
    """As `zlib.crc32`."""

    def __call__(self, data: bytes | bytearray | memoryview, before: int = 0, /) -> int:
        """Return the checksum of `data`, continued from that of the bytes `before`."""
        ...


crc32: Final[Checksum] = (
    importlib.import_module("zlib_ng.zlib_ng").crc32 if importlib.util.find_spec("zlib_ng") else zlib.crc32
)
