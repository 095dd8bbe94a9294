"""StateDirectory: the directory of a durable state machine, which one has it, and how its state is replaced.

The states are numbered, and the highest number counts. The next one is made under another name and then renamed, so a
crash leaves the old state or the new one.

A thread may still install a snapshot for a state machine whose group was given up: opening it took too long. What it
makes must not take the place of the state that the next one uses. Other processes are kept out by a lock.
"""

from __future__ import annotations

import fcntl
import os
import re
import threading
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Generic, TypeVar

from pyraft.host.base import forks
from pyraft.host.log.directory import DataDirectoryError, in_use, make_directory, refuse_inherited, sync_directory

S = TypeVar("S")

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

    def __init__(self, path: Path, suffix: str = "") -> None:
        """Take the directory; make it if it is not there. `suffix` ends the name of a state in it.

        Raises DataDirectoryError if another process has it.
        """
        refuse_inherited(path)
        make_directory(path, 0o700)
        self._path = path.resolve()
        self._given_path = path
        """The path as the application wrote it, which errors show."""
        self._suffix = suffix
        self._generation = 0
        with _LOCK:
            self._fd: int = _lock(self._path, _OWNERS[self._path])
            forks.hold_directory(self, self._fd, self._path, ("state-", "snapshot-", "arriving"))
            _OWNERS[self._path].append(self)
            _TAKEN[self._path] += 1

    def find_state(self, names: re.Pattern[str]) -> Path:
        """Return the path of the state that counts. `names` matches the files of states, with their number first."""
        matches = (names.fullmatch(path.name) for path in self._given_path.iterdir())
        self._generation = max((int(match[1]) for match in matches if match), default=0)
        return self._state_path(self._generation)

    def replace_state(self, make: Callable[[Path], None], remove: Callable[[Path], None]) -> Path:
        """Have `make` write the next state, durably, and return its path once it counts. If `make` raises, the state
        stays as it was. `remove` deletes a state that may be half made or missing.
        """
        arriving = self._given_path / f"arriving{self._suffix}"
        path = self._state_path(self._generation + 1)
        taken = _TAKEN[self._path]
        remove(arriving)
        try:
            make(arriving)
            self._rename(arriving, path, taken)
        except BaseException:  # perhaps there is no space: it must not be in the way of the log as well
            remove(arriving)
            raise
        self._generation += 1
        sync_directory(self._given_path)
        return path

    def _state_path(self, generation: int) -> Path:
        return self._given_path / f"state-{generation}{self._suffix}"

    def _rename(self, old: Path, new: Path, taken: int) -> None:
        """Raises RuntimeError if another state machine has the directory, or had it since its count was `taken`: that
        one has removed what was half made.
        """
        with _LOCK:
            if _OWNERS[self._path][-1:] != [self] or _TAKEN[self._path] != taken:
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


class ReplacedStates(Generic[S]):
    """The open states that snapshots have replaced. Removing one takes long if it is large, so threads do that."""

    def __init__(self, remove: Callable[[S], None]) -> None:
        """`remove` closes a state, and deletes its files."""
        self._remove = remove
        self.readable: list[S] = []
        """The event loop may still read these, until the next save."""
        self._unused: list[S] = []

    def note_save(self) -> None:
        """Take note that the event loop has gone on to the present state."""
        while self.readable:
            self._unused.append(self.readable.pop())

    def remove_unused(self) -> None:
        """Remove the states that nobody reads any more."""
        self._drain(self._unused)

    def remove_all_but_last(self) -> None:
        """Make room for another snapshot. When several come in a row, only the last replaced state may be read."""
        self._unused += self.readable[:-1]
        del self.readable[:-1]
        self._drain(self._unused)

    def remove_all(self) -> None:
        """Remove all of them."""
        self._drain(self._unused)
        self._drain(self.readable)

    def _drain(self, states: list[S]) -> None:
        # Two threads may be here at a time, so a list that was not empty a moment ago can be empty at the `pop`.
        with suppress(IndexError):
            while True:
                self._remove(states.pop())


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
