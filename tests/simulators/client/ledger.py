"""What the store has applied, and when. The first node that applies a request reports it, so no client is trusted."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from examples.raftexample.client import apply_changes
from examples.raftexample.store import Store
from examples.raftexample.store.leases import LEASE, Action, decode_lease_command
from pyraft.blocks import now
from pyraft.host import Request
from tests.simulators.service.checked_run import Trace


class Ledger:
    """The history of the store."""

    def __init__(self, trace: Trace) -> None:
        self.keys: dict[bytes, bytes] = {}
        self.states: dict[int, dict[bytes, bytes]] = {1: {}}
        """The keys at each revision."""
        self.revisions: dict[bytes, int] = {}
        """The revision at which each key was last written or deleted."""
        self.lease_at: dict[int, int] = {}
        """For each revision that has written a key, the lease of that key, or 0."""
        self.replaced_at: dict[int, float] = {}
        """For each such revision, when its key was written again or deleted."""
        self.broken: set[int] = set()
        """The revisions whose keys were deleted while their leases went on."""
        self.renewed_at: dict[int, float] = {}
        """For each lease that the store has, when it was last granted or renewed."""
        self.on_write: Callable[[bytes, bytes, int], None] = lambda *_: None
        """Called with the key, the value and the revision."""
        self._trace = trace
        self._place = (0, 0)
        self._revision = 1

    def note(self, store: Store, request: Request, place: tuple[int, int]) -> None:
        """Note what `request` has just done to `store`, unless another node has applied it before."""
        if place <= self._place:
            return
        self._place = place
        if request.data[:1] == LEASE:
            self.renewed_at = {id: self.renewed_at.get(id, now()) for id in store.leases.by_id}
            action, id, _ = decode_lease_command(request.data)
            if action is Action.RENEW and id in self.renewed_at:
                self.renewed_at[id] = now()
        if store.revision > self._revision:
            for revision, key, value in store.changes(self._revision + 1, 1000):
                self._trace.note(f"revision {revision}: {key!r} = {value!r}")
                self.replaced_at[before := self.revisions.get(key, 0)] = now()
                if value is None and self.lease_at.get(before) in self.renewed_at:
                    self.broken.add(before)
                    self._trace.note(f"token {before} is broken", "locks broken")
                apply_changes(self.keys, {key: value})
                self.states[revision], self.revisions[key] = dict(self.keys), revision
                if value is not None:
                    self.lease_at[revision] = store.leases.of_key.get(key, 0)
                    self.on_write(key, value, revision)
            self._revision = store.revision


class NotingStore(Store):
    """A store that reports to a ledger."""

    def __init__(self, ledger: Ledger) -> None:
        super().__init__()
        self._ledger = ledger
        self._place = (0, 0)
        """The index of the last request's entry, and its place there."""

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        replies = []
        for request in requests:
            replies += super().apply([request])
            self._place = (request.index, self._place[1] + 1 if request.index == self._place[0] else 0)
            self._ledger.note(self, request, self._place)
        return replies
