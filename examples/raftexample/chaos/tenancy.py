"""What clients have seen of one lease and its keys, and the rules that this must keep.

An observation counts at the time of its answer, and a renewal from when it was sent. So no delay can break a rule.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass, field


@dataclass
class Tenancy:
    """A lease whose keys lie below `prefix`. `violations` describes each rule that it has broken."""

    id: int
    prefix: str
    promised_until: float
    """It must not end earlier, unless it is revoked."""
    revoked_at: float = math.inf
    """When its revocation was first sent."""
    gone_at: float = math.inf
    """When it, or one of its keys, was first seen to be gone."""
    attached: set[bytes] = field(default_factory=set)
    """The keys whose write was acknowledged."""
    deleted_at_revision: int = 0
    violations: list[str] = field(default_factory=list)

    @property
    def is_gone(self) -> bool:
        """Whether it was seen to have ended."""
        return self.gone_at < math.inf

    def promise(self, until: float) -> None:
        """Note that the holder was told that the lease lasts until then."""
        self.promised_until = max(self.promised_until, until)
        self._check_time()

    def saw_gone(self, now: float) -> None:
        """Note an answer which says that the lease, or a key of it, is gone."""
        self.gone_at = min(self.gone_at, now)
        self._check_time()

    def saw_alive(self, sent: float) -> None:
        """Note that a request, which was `sent` then, has found the lease."""
        if sent > self.gone_at:
            self._fail("it is there after it, or a key of it, was gone")

    def saw_keys(self, keys: Collection[bytes], sent: float, now: float) -> None:
        """Note the keys that a linearizable read has found below the prefix. No key was attached since it was sent."""
        if keys and sent > self.gone_at:
            self._fail(f"the keys {sorted(keys)} have outlived it")
        if missing := self.attached.difference(keys):
            self.saw_gone(now)
            if keys:
                self._fail(f"the keys {sorted(missing)} are gone without {sorted(keys)}")

    def saw_deletion(self, revision: int, now: float) -> None:
        """Note that a watch has shown the deletion of a key."""
        self.saw_gone(now)
        self.deleted_at_revision = self.deleted_at_revision or revision
        if revision != self.deleted_at_revision:
            self._fail(f"its keys were deleted at several revisions, {self.deleted_at_revision} and {revision}")

    def _check_time(self) -> None:
        if self.gone_at < min(self.promised_until, self.revoked_at):
            self._fail(f"it has ended at least {self.promised_until - self.gone_at:.3f} s early")

    def _fail(self, reason: str) -> None:
        self.violations.append(f"lease {self.id}, with the keys below /{self.prefix}: {reason}")
