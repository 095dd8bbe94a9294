"""Rebuilds the state from before a failed request in a second state machine, from the snapshot and the log."""

from __future__ import annotations

from collections.abc import Container, Sequence
from functools import partial
from itertools import groupby
from typing import Final

from pyraft import CompactedError
from pyraft.host.base.verdicts import key_of
from pyraft.host.machine import CanSkip, Capture, Request
from pyraft.host.replica.machine.capture import with_files
from pyraft.host.replica.machine.digests import EVERY
from pyraft.host.replica.machine.state import ReplicaState, Unfinished
from pyraft.host.replica.replica import Replica
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotReader, SnapshotStore
from raftpb import Entry, EntryType, Snapshot

_PAGE_BYTES: Final = 256 << 10
_UNDOING: Final = "undoing a request that has failed"


def keys_of(requests: Sequence[Request]) -> list[int]:
    """Return the key of each of `requests`, which must start with the first request of an entry."""
    entries = groupby(request.index for request in requests)
    return [key_of(index, position) for index, same in entries for position, _ in enumerate(same)]


class _Twin:
    """A `FileStateMachine` wrapper that skips the requests whose keys are in `skipped`."""

    def __init__(self, machine: CanSkip, skipped: Container[int]) -> None:
        self.machine = machine
        self._skipped = skipped
        self._with_files = with_files(machine)

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        return [
            self.machine.skip(request) if key in self._skipped else self.machine.apply([request])[0]
            for key, request in zip(keys_of(requests), requests, strict=True)
        ]

    def capture(self) -> Capture:
        return self._with_files.capture()

    def install_files(self, reader: SnapshotReader) -> None:
        self._with_files.install_files(reader)


async def make_twin(
    replica: Replica, store: SnapshotStore, machine: CanSkip, call: Unfinished, skipped: Container[int]
) -> CanSkip:
    """Return a new state machine that has applied the same requests as `machine`, up to the last reply of `call`.

    The work runs in threads. Raises whatever the state machine raises, or RuntimeError if its replies differ this time.
    """
    storage, run = replica.storage, partial(replica.life.scope.run, _UNDOING)
    while True:
        snapshot, twin = storage.snapshot(), _Twin(machine.make_new(), skipped)
        state = ReplicaState(twin)
        try:
            if not snapshot.is_empty():
                await run(partial(_load, state, store, replica.group, snapshot))
            begin = state.index + 1
            while begin < call.first:
                entries = storage.entries(begin, call.first, _PAGE_BYTES)
                await run(partial(_replay, state, entries))
                begin += len(entries)
        except (CompactedError, SnapshotDamagedError):
            if storage.snapshot().metadata.index == snapshot.metadata.index:
                raise
            continue  # a snapshot that began before the failure has finished meanwhile
        replies = await run(partial(twin.apply, call.requests[: len(call.replies)]))
        if state.replies_crc != replica.state.replies_crc or replies != call.replies:
            raise RuntimeError("replaying the log gives other results, so the state machine is not deterministic")
        return twin.machine


def _load(state: ReplicaState, store: SnapshotStore, group: int, snapshot: Snapshot) -> None:
    with store.open(group, snapshot) as reader:
        state.install_snapshot(state.restore(reader))


def _replay(state: ReplicaState, entries: list[Entry]) -> None:
    """Apply the requests in `entries`. Membership changes are ignored, since they do not affect requests."""
    for entry in entries:
        if entry.type is EntryType.EntryNormal:
            state.apply_requests([entry])
            if state.unfinished is not None:
                raise RuntimeError(
                    f"the request at index {entry.index} was applied before, but fails when the log is replayed"
                ) from state.unfinished.error
            if entry.index % EVERY == 0:
                state.forget_old_replies()
