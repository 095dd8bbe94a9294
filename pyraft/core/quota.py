"""UncommittedQuota limits the payload bytes that a leader has appended but not yet applied.

A proposal of any size is admitted while nothing is outstanding, and an empty one is always admitted. So the limit can
slow a leader down but never block it permanently.

Source: etcd raft.go increaseUncommittedSize, reduceUncommittedSize.
"""

from __future__ import annotations

from typing import final

from pyraft.core.types import u64


@final
class UncommittedQuota:
    """Payload bytes of the entries appended in this leadership that are not applied yet."""

    def __init__(self, limit: u64) -> None:
        self.limit: u64 = limit
        self.size: u64 = 0

    def admit(self, size: u64) -> bool:
        """Add `size` payload bytes and return True, or add nothing and return False if that would exceed the limit.

        The limit does not apply if `size` is 0, or if no bytes are outstanding.
        """
        if self.size > 0 and size > 0 and self.size + size > self.limit:
            return False
        self.size += size
        return True

    def release(self, size: u64) -> None:
        """Subtract `size` applied payload bytes, stopping at 0 because they may come from an earlier leadership."""
        self.size = self.size - size if self.size > size else 0

    def reset(self) -> None:
        """Reset the count to 0, on a change of role or term."""
        self.size = 0
