"""Disk: the real files of one node's SqliteStorage, a model of what was saved there, and a durable state machine.

A killed process closes nothing, so the next one gets a copy of the files that was made while they were open. After a
power loss it gets an older copy, from before the saves that had no `must_sync`. So the storage is trusted to sync when
it is asked to, and to make each call atomic; `rafttest.storage` checks those two with the system calls.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from typing import Final

from pyraft import NO_LIMIT, LogWrite, Ready, StorageError
from pyraft.io import SqliteStorage, snapshot_files
from raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata
from rafttest.seeds.violation import Violation, demand

from .options import KIB
from .state import State

_GROWTH: Final = 2.2
_ROW_BYTES: Final = 16
"""What an entry counts besides its data."""
_EMPTY_BYTES: Final = 64 * KIB


@dataclass(frozen=True, slots=True)
class Saved:
    """What a storage must read."""

    hard_state: HardState = field(default_factory=HardState)
    snapshot: Snapshot = field(default_factory=Snapshot)
    start: int = 1
    """The index of `entries[0]`."""
    entries: tuple[Entry, ...] = ()
    """All since the last received snapshot: a storage may compact less than it is allowed to."""
    kept_from: int = 1
    """The first entry that may not be compacted."""

    @property
    def last_index(self) -> int:
        return self.start + len(self.entries) - 1

    def after(self, ready: Ready | LogWrite) -> Saved:
        """Return the contents after `save(ready)`."""
        saved = self
        if ready.snapshot is not None:
            start = ready.snapshot.metadata.index + 1
            saved = Saved(self.hard_state, ready.snapshot, start, (), start)
        if ready.entries:
            before = saved.entries[: ready.entries[0].index - saved.start]
            saved = replace(saved, entries=(*before, *ready.entries))
        return saved if ready.hard_state is None else replace(saved, hard_state=ready.hard_state)

    def difference(self, log: SqliteStorage) -> str:
        """Describe what `log` reads differently; empty if nothing."""
        hard_state, conf_state = log.initial_state()
        about = self.snapshot.metadata
        # The storage may raise the commit index to that of its snapshot.
        commits = (self.hard_state.commit, max(self.hard_state.commit, about.index))
        if all(hard_state != HardState(self.hard_state.term, self.hard_state.vote, commit) for commit in commits):
            return f"it reads {hard_state}, and {self.hard_state} was saved"
        if log.snapshot() != self.snapshot or conf_state != about.conf_state:
            return f"it reads another snapshot, {log.snapshot().metadata}, than the saved one, {about}"
        first, last = log.first_index(), log.last_index()
        if not self.start <= first <= self.kept_from or last != self.last_index:
            return f"it has the entries {first} to {last}; expected {self.kept_from} to {self.last_index}"
        if log.term(about.index) != about.term:
            return f"it reads term {log.term(about.index)} at its snapshot, {about}"
        if first <= last and tuple(log.entries(first, last + 1, NO_LIMIT)) != self.entries[first - self.start :]:
            return f"its entries {first} to {last} are not the saved ones"
        return ""


class Disk:
    """See the module. `home` is a directory of its own, and `count` counts a coverage point."""

    log: SqliteStorage

    def __init__(self, home: Path, random: Random, count: Callable[[str], None], *, is_strict: bool) -> None:
        self.slow_seconds = 0.0
        self.saved = Saved()
        self._database = [(State(), ConfState())]
        """The last synced commit of the durable state machine, and the later ones."""
        self._name = home.name
        self._files, self._copy, self._synced_files = home / "files", home / "copy", home / "synced"
        self._synced: Saved | None = None
        """What `_synced_files` hold, if they exist."""
        self._has_lost_power = False
        self._is_new = True
        self._arguments = {"strict": is_strict}
        self._entry_bytes = 0
        """Of all entries that were ever saved: a file does not shrink when they are compacted."""
        self._largest_snapshot = 0
        self._random = random
        self._count = count
        self._files.mkdir(parents=True)

    def open(self) -> SqliteStorage:
        """Open what the last process has left. Raises Violation if that is not what was saved."""
        if not self._is_new:
            self._take_over_files()
        self.log = self._open_and_compare(self._files)
        self._is_new = False
        if len(self.saved.snapshot.data) > max(snapshot_files._STEP_BYTES, snapshot_files.INLINE_BYTES):
            self._count("starts from a snapshot file of several pieces")
        return self.log

    def close(self) -> None:
        if not self._is_new:
            self.log.close()

    def _take_over_files(self) -> None:
        if self._has_lost_power and self._synced is not None:
            self._count("unsynced saves lost")
            self.saved = self._synced
            self._replace_files(self._synced_files)
            self._synced = None
        elif self._random.random() < 0.2:
            self.log.close()  # as in an orderly shutdown
        else:
            shutil.copytree(self._files, self._copy)
            self._replace_files(self._copy)
        self._has_lost_power = False
        self._note_sync()

    def _replace_files(self, others: Path) -> None:
        self.log.close()
        shutil.rmtree(self._files)
        others.rename(self._files)

    def _open_and_compare(self, directory: Path) -> SqliteStorage:
        try:
            log = SqliteStorage(directory / "log.db", create=self._is_new, **self._arguments)
        except StorageError as error:
            raise Violation("reopening", f"the storage of {self._name} does not open: {error}") from error
        if difference := self.saved.difference(log):
            log.close()
            raise Violation("reopening", f"the storage of {self._name}: {difference}")
        return log

    def check_copy(self) -> None:
        """Check what a restart would read now. The next write may hide a fault, and few crashes come before it."""
        shutil.copytree(self._files, self._copy)
        self._open_and_compare(self._copy).close()
        self._check_size(self._copy)
        shutil.rmtree(self._copy)

    def _check_size(self, directory: Path) -> None:
        """Bound the files of a closed storage. A snapshot is stored before the last one is deleted."""
        size = sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
        besides = _EMPTY_BYTES + 2 * self._largest_snapshot
        most = int(_GROWTH * self._entry_bytes) + besides
        detail = f"{self._name} stores {size} bytes for {self._entry_bytes} of entries; expected at most {most}"
        demand(size <= most, "stored-bytes", detail)
        if size > 2 * besides:
            self._count("measured files that are mostly entries")

    # -- the log

    def save(self, ready: Ready | LogWrite, *, power_will_fail: bool) -> None:
        """Call `save`. Copying takes time, so an unsynced save can only be lost if `power_will_fail`."""
        is_empty = ready.snapshot is None and not ready.entries and ready.hard_state is None
        if power_will_fail and not (is_empty or ready.must_sync) and self._synced is None:
            shutil.copytree(self._files, self._synced_files)
            self._synced = self.saved
        if ready.snapshot is not None and ready.snapshot.metadata.index < self.saved.last_index:
            self._count("received snapshots that end below the log's end")
        is_overwriting = bool(ready.entries) and ready.entries[0].index <= self.saved.last_index
        SqliteStorage.save(self.log, ready)  # a program may have redirected `log.save` to this method
        self.saved = self.saved.after(ready)
        self._entry_bytes += sum(_ROW_BYTES + len(entry.data) for entry in ready.entries)
        self._largest_snapshot = max(self._largest_snapshot, len(self.saved.snapshot.data))
        if ready.must_sync and not is_empty:
            self._note_sync()
        if is_overwriting:
            self._count("entries overwritten")
        if is_overwriting or ready.snapshot is not None:
            self.check_copy()

    def note_snapshot(self, index: int, conf_state: ConfState, data: bytes, keep: int) -> None:
        """Take note that the storage has kept a snapshot of this node's own state."""
        saved = self.saved
        term = saved.entries[index - saved.start].term if index >= saved.start else saved.snapshot.metadata.term
        snapshot = Snapshot(data, SnapshotMetadata(conf_state, index, term))
        self.saved = replace(saved, snapshot=snapshot, kept_from=max(saved.kept_from, index - keep + 1))
        self._largest_snapshot = max(self._largest_snapshot, len(data))
        self._note_sync()

    def _note_sync(self) -> None:
        if self._synced is not None:
            shutil.rmtree(self._synced_files)
            self._synced = None

    # -- the durable state machine

    def load_state(self) -> tuple[State, ConfState]:
        """Return the last commit of the state machine."""
        return self._database[-1]

    def commit_state(self, state: State, conf_state: ConfState) -> None:
        """Store both in one write, which is synced only now and then."""
        if self._random.random() < 0.1:
            self._database.clear()
        self._database.append((state, conf_state))

    def lose_power(self) -> int:
        """Lose the unsynced saves, and some unsynced commits of the state machine; return how many commits."""
        self._has_lost_power = True
        lost = self._random.randrange(len(self._database))
        del self._database[len(self._database) - lost :]
        return lost
