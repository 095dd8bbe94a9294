"""Contents: the keys of the store with their values and revisions (`pyraft.blocks.Keyspace`), and its format.

Keys that the first version has written have FIRST_REVISION.
"""

from __future__ import annotations

from pyraft.blocks.history import History
from pyraft.blocks.keyspace import DIGEST_BYTES, FIRST_REVISION, PAIR_BYTES, Keyspace, Pair

from .formats import OLDEST

__all__ = ["DIGEST_BYTES", "FIRST_REVISION", "PAIR_BYTES", "Contents", "Pair"]


class Contents(Keyspace):
    """All that the store has, in one object, so that it is replaced at once."""

    __slots__ = ("format",)

    def __init__(self, revision: int = FIRST_REVISION, history: History | None = None) -> None:
        super().__init__(revision, history)
        self.format = OLDEST

    def digest(self) -> bytes:
        """Return the same bytes for equal contents, whatever their history. Takes no time."""
        total = int.from_bytes(super().digest()) + (self.format - OLDEST << 120)
        return (total % (1 << 8 * DIGEST_BYTES)).to_bytes(DIGEST_BYTES)
