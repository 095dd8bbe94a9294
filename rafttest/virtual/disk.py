"""VirtualDisk: the data directory of one node, and the states of its durable state machines. It remains when a process
dies.

It keeps the data of a LogStore and knows which part was synced. If a process is killed, everything that it wrote
remains. A power failure removes unsynced commits, the last ones first. A write may fail. Then the process cannot write
any more, and only the next process sees whether the failed write is there.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Protocol

from pyraft import NO_LIMIT, WritableStorage
from pyraft.host import LogStore
from pyraft.host.identity import Identity
from pyraft.host.log.interface import GroupRecord, Record, Write
from pyraft.host.log.tail import Memory, TailStorage
from pyraft.host.log.transaction import needs_sync
from raftpb import Entry, Snapshot
from rafttest.virtual.files import VirtualFiles


class ReopenableStore(LogStore, Protocol):
    """A LogStore in memory that another process can continue to use."""

    def reopen(self) -> None:
        """Begin the next incarnation, with all that was committed."""
        ...


@dataclass(frozen=True, slots=True)
class _Commit:
    """What was written in one go."""

    records: tuple[Record, ...]
    is_synced: bool


class VirtualDisk:
    """See the module. `spend` is called with the seconds that a commit takes besides."""

    def __init__(
        self, node: int, random: Random, spend: Callable[[float], None], make_store: Callable[[], ReopenableStore]
    ) -> None:
        self.node = node
        self.slow_seconds = 0.0
        """The longest time that a commit takes."""
        self.fails_after: int | None = None
        """The number of commits after which one fails; None: none does."""
        self.reads_back = False
        """A process has old entries only here, and not in memory."""
        self.has_failed = False
        """A commit has failed since `open`."""
        self.is_locked = False
        """A store is open."""
        self.refuses_state = False
        """The next commit of a durable state machine fails, for want of space, and the one after it does not."""
        self.has_refused = False
        """One has failed so since `open`."""
        self.wrote: Callable[[Sequence[Record]], None] = lambda _: None
        """Is called with what was committed."""
        self.reverted: Callable[[list[tuple[Record, ...]]], None] = lambda _: None
        """Is called with all that is left after a power cut that has taken something away."""
        self.files = VirtualFiles()
        """The snapshots."""
        self.states: dict[str, list[tuple[bytes, bytes]]] = {}
        """For each group with a durable state machine, what the host saved and the state: from the last commit that was
        synced to the present one."""
        self._random = random
        self._spend = spend
        self._make_store = make_store
        self._store = make_store()
        self._is_new = True
        self.opened = 1
        """The number of processes that have had it."""
        self._commits: list[_Commit] = []

    def open(self) -> LogStore:
        """Return the store, for a new process; what it finds there is durable from then on."""
        if not self._is_new:
            self._store.reopen()
            self.opened += 1
        self._is_new = False
        self.sync()
        self.fails_after = None
        self.has_failed = self.refuses_state = self.has_refused = False
        self.is_locked = True
        return _Store(self, self._store)

    @property
    def nodes(self) -> str:
        """What is written there of other nodes."""
        return self._store.nodes

    @property
    def identity(self) -> Identity:
        """The node, the cluster and the number of starts that are written there."""
        return self._store.identity

    @property
    def directory(self) -> int:
        """The number that tells this directory from others."""
        return self._store.identity.directory

    def read(self, group: int) -> WritableStorage:
        """Return the log of a group, as it is written; a store must be open."""
        return self._store.load(group)

    def snapshots(self) -> dict[int, Snapshot]:
        """Return the snapshots that the logs name, by group. No store needs to be open."""
        named = {}
        for commit in self._commits:
            for record in commit.records:
                if isinstance(record, Write) and record.snapshot is not None:
                    named[record.group] = record.snapshot
                elif isinstance(record, GroupRecord) and record.is_destroyed:
                    named.pop(record.group, None)
        return named

    def sync(self) -> None:
        """Make durable what is there."""
        if self._commits:
            self._commits[-1] = _Commit(self._commits[-1].records, True)

    def lose_power(self) -> int:
        """Lose some of what was not synced; return how many commits."""
        apart = Random(f"{self.node} {self.opened} {len(self._commits)}")
        self.files.lose_power(apart)
        for commits in self.states.values():
            commits[:] = [apart.choice(commits)]
        unsynced = 0
        for commit in reversed(self._commits):
            if commit.is_synced:
                break
            unsynced += 1
        lost = self._random.choice((0, unsynced, self._random.randint(0, unsynced)))
        if lost:
            del self._commits[-lost:]
            self._write_again()
        return lost

    def copy(self) -> VirtualDisk:
        """Return a copy of the directory as it is now."""
        copied = VirtualDisk(self.node, self._random, self._spend, self._make_store)
        copied._commits = self._commits.copy()
        copied.files = self.files.copy()
        copied.states = {group: commits.copy() for group, commits in self.states.items()}
        copied.opened, copied.reads_back = self.opened, self.reads_back
        copied.wrote, copied.reverted = self.wrote, self.reverted
        copied._is_new = False
        copied._fill()
        return copied

    def _fill(self) -> None:
        """Make a store that holds the commits that are left."""
        self._store = self._make_store()
        for commit in self._commits:
            self._store.commit(commit.records)
        for _ in range(self.opened - 1):
            self._store.reopen()

    def _write_again(self) -> None:
        self._fill()
        self.reverted([commit.records for commit in self._commits])

    def wait(self, least: float = 0.0) -> float:
        """Let a write take its time, and return that in seconds. `least`: the longest time if the disk is not slow."""
        most = max(least, self.slow_seconds)
        if not most:
            return 0.0
        seconds = self._random.random() * most
        self._spend(seconds)
        return seconds

    def commit(self, store: ReopenableStore, records: Sequence[Record]) -> None:
        """Write for a process. Raises OSError."""
        self.wait()
        if self.fails_after is not None:
            self.fails_after -= 1
            self.has_failed = self.fails_after < 0
        if self.has_failed and self._random.random() < 0.5:
            raise OSError(errno.EIO, "the virtual disk has failed before the write")
        store.commit(records)
        self._commits.append(_Commit(tuple(records), any(map(needs_sync, records))))
        self.wrote(records)
        if self.has_failed:
            raise OSError(errno.EIO, "the virtual disk has failed after the write")


class _Store:
    """The store as one process has it."""

    def __init__(self, disk: VirtualDisk, store: ReopenableStore) -> None:
        self._disk = disk
        self._store = store
        self._has_failed = False
        self._memory = Memory()

    @property
    def identity(self) -> Identity:
        return self._store.identity

    @property
    def groups(self) -> Mapping[int, GroupRecord]:
        return self._store.groups

    @property
    def nodes(self) -> str:
        return self._store.nodes

    @property
    def place(self) -> str:
        return f"disk {self._disk.node}"

    def load(self, group: int) -> WritableStorage:
        self._check()
        log = self._store.load(group)
        if not self._disk.reads_back:
            return log

        def read(lo: int, hi: int, max_size: int) -> list[Entry]:
            return self._store.load(group).entries(lo, hi, max_size)

        base, last = log.first_index() - 1, log.last_index()
        entries = log.entries(base + 1, last + 1, NO_LIMIT) if last > base else []
        terms = sorted({entry.term: (entry.index, entry.term) for entry in reversed(entries)}.values())
        state = log.initial_state()[0]
        return TailStorage(state, log.snapshot(), (base, log.term(base)), last, terms, read, self._memory)

    def commit(self, records: Sequence[Record]) -> None:
        self._check()
        try:
            self._disk.commit(self._store, records)
        except BaseException:
            self._has_failed = True
            raise

    def _check(self) -> None:
        if self._has_failed:
            raise RuntimeError("a write has failed before: nothing may be written or read any more")

    def maintain(self) -> bool | None:
        return self._store.maintain()

    def close(self) -> None:
        self._disk.is_locked = False
        self._store.close()
