"""Database: what the durable state machine of one group has on a virtual disk, as one process uses it.

While it is written, nothing may use the state machine: that is the promise of a host.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from typing import Final

from rafttest.virtual.disk import VirtualDisk
from rafttest.virtual.files import ProcessEndedError
from rafttest.virtual.process import Process

_LONG_SECONDS: Final = 1.0


class Database:
    """See the module. `misuse` is called with what a host must not do."""

    def __init__(self, disk: VirtualDisk, group: str, process: Process, misuse: Callable[[str], None]) -> None:
        self.on_write: Callable[[bytes], None] = lambda _: None
        """Is called with what the host has saved, after each commit and each install."""
        self._disk = disk
        self._commits = disk.states.setdefault(group, [(b"", b"")])
        self._process = process
        self._misuse = misuse
        self._free_at = 0.0
        """When the last write ends."""

    @property
    def saved(self) -> bytes:
        """What the host saved last."""
        return self._commits[-1][0]

    @property
    def state(self) -> bytes:
        """The state that belongs to it; empty for a new database."""
        return self._commits[-1][1]

    def replace(self, saved: bytes, state: bytes) -> None:
        """Keep what came in a snapshot; large files take long. Raises OSError."""
        self._write(saved, state, _LONG_SECONDS)
        self.sync()

    def commit(self, saved: bytes, state: bytes) -> None:
        """Keep both. Raises OSError."""
        if self._disk.refuses_state:
            self._disk.refuses_state, self._disk.has_refused = False, True
            raise OSError(errno.ENOSPC, "the virtual disk has no space for it")
        self._write(saved, state)

    def _write(self, saved: bytes, state: bytes, seconds: float = 0.0) -> None:
        self.check_use("the state is written")
        if not self._process.call_system():
            raise ProcessEndedError
        self._check_disk()
        self._commits.append((saved, state))
        self.on_write(saved)
        self._free_at = asyncio.get_running_loop().time() + self._disk.wait(seconds)

    def sync(self) -> None:
        """Make durable what was committed. Raises OSError."""
        self._check_disk()
        del self._commits[:-1]

    def check_use(self, what: str) -> None:
        """Report `what` if a commit is under way."""
        if asyncio.get_running_loop().time() < self._free_at:
            self._misuse(f"{what} while the state is being written")

    def _check_disk(self) -> None:
        if self._disk.has_failed:
            raise OSError(errno.EIO, "the virtual disk has failed")
