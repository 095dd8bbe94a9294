"""Simulates a node's data directory, and what survives a crash.

The files are real. When a process dies, the directory is copied, and the copy replaces it at the restart. The rest of
the process's last step, and its `finally` blocks, thus write only to discarded files.

An unsynced `SqliteStorage` transaction is held back, as if in the page cache. The storage reads from memory, so it does
not notice. A power loss drops some of these transactions. Other files survive intact.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from rafttest.loop_sim.simulation import Simulation
from rafttest.virtual.process import Process, outside


class _Closable(Protocol):
    def close(self) -> None: ...


class Disk:
    """The disk of a virtual machine. `home` is an empty directory for it and its copies."""

    def __init__(self, sim: Simulation, home: Path) -> None:
        self.directory = home / "disk"
        self.slow_seconds = 0.0
        """The longest time that a sync takes."""
        self.open_files: list[_Closable] = []
        """The logs that the last process has opened, which are locked until they are closed."""
        self._sim = sim
        self._home = home
        self._unsynced: list[Callable[[], None]] = []
        self._crashes = 0
        self.directory.mkdir(parents=True)

    @property
    def has_unsynced(self) -> bool:
        """True if a power loss could drop a transaction."""
        return bool(self._unsynced)

    def commit(self, process: Process, transaction: Callable[[], None], *, sync: bool) -> None:
        """Commit a transaction, deferring it unless `sync`. The process may crash just before it, or just after the
        sync.
        """
        if not process.call_system():
            return
        self._unsynced.append(transaction)
        if sync:
            self._flush()
            self.wait_for_sync(process)
            process.call_system()

    def _flush(self) -> None:
        transactions, self._unsynced = self._unsynced, []
        for transaction in transactions:
            transaction()

    def wait_for_sync(self, process: Process) -> None:
        """Simulate a slow fsync. On the event loop's thread, this pauses the process after its current step."""
        if not self.slow_seconds or not process.is_alive:
            return
        loop, seconds = self._sim.loop, self.slow_seconds * self._sim.random.random()
        if loop.job is not None:
            loop.spend(seconds)
        elif not process.is_paused:
            process.is_paused = True
            loop.call_later(seconds, loop.resume, process, context=outside())

    def lose_power(self) -> int:
        """Drop the last unsynced transactions, and return how many."""
        if not self._unsynced:
            return 0
        lost = self._sim.random.randint(1, len(self._unsynced))
        del self._unsynced[-lost:]
        self._sim.report.count("power losses with unsynced writes")
        return lost

    def copy_at_death(self) -> None:
        """Copy the files at the moment of a crash, for the next process."""
        self._flush()
        shutil.copytree(self.directory, self._home / "next", symlinks=True)

    def prepare_restart(self) -> None:
        """Replace the dead process's directory with the copy made at its crash."""
        self.close_files()
        self._crashes += 1
        self.directory.rename(self._home / f"discarded-{self._crashes}")
        (self._home / "next").rename(self.directory)

    def close_files(self) -> None:
        """Close the logs of a dead process."""
        while self.open_files:
            self.open_files.pop().close()
