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
"""From format HASHES_CHECKSUMS on, the digest takes the CRC-32 and the length of a value of this size or more."""
_LARGE_PAIR: Final = struct.Struct(">IQII")
"""Length of the key, revision, CRC-32 and length of the value. The key follows."""
_IS_LARGE: Final = 1 << 31
"""Set in the length of the key, so that no small pair is hashed from the same bytes."""


class Contents(Keyspace):
    """All that the store has, in one object, so that it is replaced at once."""

    __slots__ = ("format",)

    def __init__(self, revision: int = FIRST_REVISION, history: History | None = None) -> None:
        super().__init__(revision, history)
        self.format = OLDEST

    def raise_format(self, to: int) -> None:
        """Go to format `to`, unless the contents are there or beyond. Reaching HASHES_CHECKSUMS reads all pairs."""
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
        """Return the same bytes for equal contents, whatever their history. Takes no time."""
        total = int.from_bytes(super().digest()) + (self.format - OLDEST << 120)
        return (total % (1 << 8 * DIGEST_BYTES)).to_bytes(DIGEST_BYTES)

    def _hash(self, key: bytes, value: bytes, revision: int) -> int:
        if len(value) < _LARGE_BYTES or self.format < HASHES_CHECKSUMS:
            return Keyspace._hash(self, key, value, revision)
        head = _LARGE_PAIR.pack(_IS_LARGE | len(key), revision, crc32(value), len(value))
        return int.from_bytes(blake2b(head + key, digest_size=DIGEST_BYTES).digest())
