"""The disk of the lax loop, which keeps no more than the manual demands, and the log on top of it."""

from collections import namedtuple
from functools import partial

from pyraft import MemoryStorage
from raftpb import HardState, Snapshot

Write = namedtuple("Write", "store ready")
"""`store()` makes the write durable. `ready` is None for an own snapshot, and for a deletion of entries."""


class CrashError(Exception):
    """The process has died."""


class Disk:
    """`snapshot`, `entries` and `hard_state` are durable, and the writes in `unsynced` are not yet."""

    def __init__(self):
        self.snapshot, self.entries, self.hard_state = Snapshot(), [], HardState()
        self.unsynced = []
        self.files, self.unsynced_files = {}, set()  # the data of snapshots by name, which `sync` does not cover

    def write_ready(self, ready):
        self.unsynced.append(Write(partial(self._store_ready, ready), ready))

    def write_snapshot(self, snapshot):
        self.unsynced.append(Write(partial(setattr, self, "snapshot", snapshot), None))

    def delete_entries(self, up_to):
        self.unsynced.append(Write(partial(self._delete_entries, up_to), None))

    def sync(self):
        for write in self.unsynced:
            write.store()
        self.unsynced = []

    def lose_power(self, random):
        """Keep or lose each unsynced write by itself, except that no Ready outlives an earlier one with `must_sync`."""
        has_gap = False
        for store, ready in self.unsynced:
            if random.random() < 0.5 and not (ready and has_gap):
                store()
            elif ready and ready.must_sync:
                has_gap = True
        self.unsynced = []
        while self.unsynced_files:
            self.files.pop(self.unsynced_files.pop(), None)

    def _store_ready(self, ready):
        if ready.snapshot is not None:
            self.snapshot, self.entries = ready.snapshot, []
        if ready.entries:
            self.entries = [entry for entry in self.entries if entry.index < ready.entries[0].index] + ready.entries
        self.hard_state = ready.hard_state or self.hard_state

    def _delete_entries(self, up_to):
        self.entries = [entry for entry in self.entries if entry.index > up_to]


class Log:
    """A disk, and its copy in `memory`, which answers all reads.

    The process may die just before a sync. `danger` is the chance of that, and is high when much is at stake.
    """

    def __init__(self, happens):
        self.disk, self.happens, self.danger = Disk(), happens, 0

    def __getattr__(self, name):
        return getattr(self.memory, name)

    @property
    def hard_state(self):
        return self.memory.initial_state()[0]

    def open(self):
        """own-io.md, "Write your own storage"."""
        self.disk.sync()
        self.memory = MemoryStorage()
        self.memory.apply_snapshot(self.disk.snapshot)
        self.memory.append(self.disk.entries)
        self.memory.set_hard_state(self.disk.hard_state)

    def replaces_entries(self, ready):
        return ready.snapshot is None and bool(ready.entries) and ready.entries[0].index <= self.last_index()

    def save(self, ready):
        if self.replaces_entries(ready):
            self.danger = 0.8
        self.disk.write_ready(ready)
        if ready.snapshot is not None:
            self.memory.apply_snapshot(ready.snapshot)
        self.memory.append(ready.entries)
        self.memory.set_hard_state(ready.hard_state or self.hard_state)

    def create_snapshot(self, index, conf_state, data):
        self.write_snapshot(self.memory.create_snapshot(index, conf_state, data))

    def write_snapshot(self, snapshot):
        self.disk.write_snapshot(snapshot)
        is_usual = snapshot is self.snapshot() and snapshot.metadata.index <= self.hard_state.commit
        self.danger = 0.2 if is_usual else 0.9

    def compact(self, index):
        self.disk.delete_entries(index)
        if index >= self.first_index():
            self.memory.compact(index)

    def sync(self):
        danger, self.danger = self.danger, 0.01
        if self.happens(danger):
            raise CrashError
        self.disk.sync()
