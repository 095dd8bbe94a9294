"""One node in a trace: a RawNode, its storage, pending storage work, and a state machine that concatenates entries.

    Ready ─> process_append ─> storage.memory     the log
          └> process_apply  ─> storage.applied    the application: a snapshot of everything applied so far

Source: etcd rafttest/interaction_env.go Node; interaction_env_handler_process_append_thread.go, ..._apply_thread.go.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import replace

from pyraft.core.config import Config
from pyraft.core.memory_storage import MemoryStorage
from pyraft.core.rawnode import RawNode
from pyraft.core.ready import Ready
from raftpb.codec import decode_change
from raftpb.enums import ENTRY_NORMAL
from raftpb.message import ConfState, Entry, HardState, Message, Snapshot, SnapshotMetadata
from rafttest.trace.command import CommandError, CommandRefusedError


class EnvironmentStorage:
    """A Storage that keeps its log in a MemoryStorage, but always returns the application's state as its snapshot.

    The log (`memory`) and the state after the last applied entry (`applied`) both begin at `start`. As in etcd/raft, a
    snapshot from a leader goes only into `memory`, and `applied` stays unchanged until another entry is applied.
    """

    def __init__(self, start: Snapshot) -> None:
        self.memory = MemoryStorage()
        self.position = start.metadata
        self._data = bytearray(start.data)
        if not start.is_empty():
            self.memory.apply_snapshot(start)

    @property
    def applied(self) -> Snapshot:
        """The application's state as a snapshot. Built on demand, since a copy per entry would take quadratic time."""
        return Snapshot(bytes(self._data), self.position)

    @applied.setter
    def applied(self, snapshot: Snapshot) -> None:
        self.position, self._data = snapshot.metadata, bytearray(snapshot.data)

    def extend(self, update: bytes, position: SnapshotMetadata) -> None:
        """Append an entry's data to the application's state, and advance to `position`."""
        self._data += update
        self.position = position

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self.memory.initial_state()

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        return self.memory.entries(lo, hi, max_size)

    def term(self, index: int, /) -> int:
        return self.memory.term(index)

    def first_index(self) -> int:
        return self.memory.first_index()

    def last_index(self) -> int:
        return self.memory.last_index()

    def snapshot(self) -> Snapshot:
        """Return the application's current state."""
        return self.applied


class InteractionNode:
    """One node of a trace: its RawNode (`raw`), configuration and storage.

    `append_work` and `apply_work` queue messages for the storage threads, oldest first. They stay empty unless storage
    writes are asynchronous.
    """

    def __init__(self, config: Config, storage: EnvironmentStorage) -> None:
        self.id = config.id
        self.config = config
        self.storage = storage
        self.raw = RawNode(config)
        hard_state = storage.initial_state()[0]
        self._promised = (hard_state.term, hard_state.vote)
        self.append_work: deque[Message] = deque()
        self.apply_work: deque[Message] = deque()
        self._last_change = 0  # The index of the last membership change that was applied.

    def restart(self) -> None:
        """Replace the core with one that knows only what is stored and applied, and discard the queued storage work.

        Raises CommandError if entries were compacted before they were applied.
        """
        storage, memory = self.storage, self.storage.memory
        stored = memory.snapshot()
        if stored.metadata.index > storage.position.index:
            storage.applied = stored
        elif stored.metadata.index >= self._last_change:
            # A snapshot from a leader never reached `position`, which may still have the members from before it.
            storage.position = SnapshotMetadata(
                stored.metadata.conf_state, storage.position.index, storage.position.term
            )
        applied = storage.position.index
        if memory.first_index() > applied + 1:
            raise CommandError(f"node {self.id} cannot restart: entry {applied + 1} was compacted but not applied")
        hard_state = memory.initial_state()[0]
        if hard_state.commit < applied:  # The apply thread was ahead of the append thread.
            memory.set_hard_state(HardState(hard_state.term, hard_state.vote, applied))
        self.config = replace(self.config, applied=applied, conf_state=storage.position.conf_state)
        self.raw = RawNode(self.config)
        self._promised = (hard_state.term, hard_state.vote)
        self.append_work.clear()
        self.apply_work.clear()

    def reference_must_sync(self, ready: Ready) -> bool:
        """Return etcd/raft's MustSync for `ready`, which must be the latest. It ignores snapshots and commits."""
        before = self._promised
        if ready.hard_state is not None:
            self._promised = (ready.hard_state.term, ready.hard_state.vote)
        return bool(ready.entries) or self._promised != before

    def process_append(self, hard_state: HardState | None, entries: list[Entry], snapshot: Snapshot | None) -> None:
        """Write the hard state and the entries or snapshot from a Ready or from a message to the append thread."""
        memory = self.storage.memory
        if hard_state is not None and not hard_state.is_empty():
            memory.set_hard_state(hard_state)
        if snapshot is None or snapshot.is_empty():
            memory.append(entries)
        elif entries:
            raise CommandRefusedError("can't apply snapshot and entries at the same time")
        else:
            memory.apply_snapshot(snapshot)

    def process_apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries. Raises DecodeError for a malformed membership change.

        Membership changes are passed to the core. Each entry appends its data, or its change's context, to the
        application's state.
        """
        for entry in entries:
            conf_state = self.storage.position.conf_state
            update = entry.data
            if entry.type is not ENTRY_NORMAL:
                change = decode_change(entry)
                conf_state = self.raw.apply_conf_change(change)
                update = change.context
                self._last_change = entry.index
            self.storage.extend(update, SnapshotMetadata(conf_state, entry.index, entry.term))
