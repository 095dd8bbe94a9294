"""StateDirectory: the directory of a durable state machine, and which one has it.

A thread may still install a snapshot for a state machine whose group was given up: opening it took too long. What it
makes must not take the place of the state that the next one uses. Other processes are kept out by a lock.
"""

from __future__ import annotations

import fcntl
import os
import threading
from collections import Counter, defaultdict
from pathlib import Path
from typing import Final

from pyraft.host.base import forks
from pyraft.host.log.directory import DataDirectoryError, in_use, make_directory, refuse_inherited

_STATE_IS_LOST: Final = (
    "Stop the node. Put the original back, or delete the directory of this state and keep the data directory: the node "
    "then builds the state from its log, or gets it from another member"
)

_LOCK: Final = threading.Lock()
_OWNERS: Final[dict[Path, list[StateDirectory]]] = defaultdict(list)
"""The state machines of this process that are open, by directory; the last one has it."""
_TAKEN: Final[Counter[Path]] = Counter()
"""The number of times that each directory was taken."""


class StateDirectory:
    """A directory, as one state machine has it. The next one that is made for it takes it over, until it is closed."""

    def __init__(self, path: Path) -> None:
        """Take the directory; make it if it is not there. Raises DataDirectoryError if another process has it."""
        refuse_inherited(path)
        make_directory(path, 0o700)
        self._path = path.resolve()
        self._taken = 0
        with _LOCK:
            self._fd: int = _lock(self._path, _OWNERS[self._path])
            forks.hold_directory(self, self._fd, self._path, ("state-", "snapshot-", "arriving"))
            _OWNERS[self._path].append(self)
            _TAKEN[self._path] += 1

    def begin(self) -> None:
        """Begin to make what `rename` gives its name."""
        self._taken = _TAKEN[self._path]

    def rename(self, old: Path, new: Path) -> None:
        """Give a file or a directory in it another name. Raises RuntimeError if another state machine has it, or had it
        since `begin`: that has removed what was half made.
        """
        with _LOCK:
            if _OWNERS[self._path][-1:] != [self] or _TAKEN[self._path] != self._taken:
                raise RuntimeError(f"{self._path} belongs to another state machine of this process by now")
            old.rename(new)

    def close(self) -> None:
        """Give the directory back."""
        with _LOCK:
            if self in _OWNERS[self._path]:
                _OWNERS[self._path].remove(self)
                if not any(os.path.sameopenfile(self._fd, other._fd) for other in _OWNERS[self._path]):
                    fcntl.flock(self._fd, fcntl.LOCK_UN)  # a child that was forked just now may still have a copy
                forks.release(self)
                os.close(self._fd)
            if not _OWNERS[self._path]:
                del _OWNERS[self._path]


def state_error(path: Path, problem: str) -> DataDirectoryError:
    """Return the error for a state that must not be used."""
    return DataDirectoryError(path, problem, _STATE_IS_LOST)


def _lock(path: Path, owners: list[StateDirectory]) -> int:
    """Return a file descriptor that keeps other processes out of `path`. Its `owners` in this process share a lock."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        for owner in owners:
            if os.path.sameopenfile(fd, owner._fd):
                return os.dup2(owner._fd, fd, inheritable=False)
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(fd)
        if isinstance(error, BlockingIOError):
            raise in_use(path, "another process") from None
        raise
    return fd
