"""Contents: the keys of the store with their values and revisions (`pyraft.blocks.Keyspace`), and its format.

Keys that the first version has written have FIRST_REVISION.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import Final

from pyraft.blocks.history import History
from pyraft.blocks.keyspace import DIGEST_BYTES, FIRST_REVISION, PAIR_BYTES, Keyspace, Pair
from pyraft.host.support import crc32

from .formats import HASHES_CHECKSUMS, OLDEST

__all__ = ["DIGEST_BYTES", "FIRST_REVISION", "PAIR_BYTES", "Contents", "Pair"]

_LARGE_BYTES: Final = 512
"""From format HASHES_CHECKSUMS on, values of at least this size are hashed by their CRC-32 and length."""
_LARGE_PAIR: Final = struct.Struct(">IQII")
"""Length of the key, revision, CRC-32 and length of the value. The key follows."""
_IS_LARGE: Final = 1 << 31
"""Flag set in the key length, so that a large pair's hash input never equals a small pair's."""


class Contents(Keyspace):
    """The store's whole state in one object, so that it can be replaced atomically."""

    __slots__ = ("format",)

    def __init__(self, revision: int = FIRST_REVISION, history: History | None = None) -> None:
        super().__init__(revision, history)
        self.format = OLDEST

    def raise_format(self, to: int) -> None:
        """Raise the format to at least `to`. Reaching HASHES_CHECKSUMS scans all pairs to rehash the large ones."""
        before = self.format
        self.format = max(before, to)
        if before < HASHES_CHECKSUMS <= to:
            pairs = self.pairs
            for key, (value, revision, old) in pairs.items():
                if len(value) >= _LARGE_BYTES:
                    hash = self._hash(key, value, revision)
                    pairs[key] = (value, revision, hash)
                    self.hashes_sum += hash - old

    def digest(self) -> bytes:
        """Return a digest in constant time. Equal contents have equal digests, whatever their history."""
        total = int.from_bytes(super().digest()) + (self.format - OLDEST << 120)
        return (total % (1 << 8 * DIGEST_BYTES)).to_bytes(DIGEST_BYTES)

    def _hash(self, key: bytes, value: bytes, revision: int) -> int:
        if len(value) < _LARGE_BYTES or self.format < HASHES_CHECKSUMS:
            return Keyspace._hash(self, key, value, revision)
        head = _LARGE_PAIR.pack(_IS_LARGE | len(key), revision, crc32(value), len(value))
        return int.from_bytes(blake2b(head + key, digest_size=DIGEST_BYTES).digest())
