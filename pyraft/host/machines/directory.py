"""StateDirectory: ownership of a durable state machine's directory, and atomic replacement of the state in it.

The states are numbered, and the highest number is current. A new state is built under a temporary name and then
renamed, so a crash leaves either the old state or the new one.

A thread may still be installing a snapshot for a state machine that was abandoned because opening its group took too
long. Its result must not replace the state that a newer state machine uses. A lock keeps other processes out.
"""

from __future__ import annotations

import logging
import os
import re
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final, Generic, TypeVar

from pyraft.disk.directory import DataDirectoryError, in_use, make_directory, refuse_inherited, sync_directory
from pyraft.util import forks, native

logger = logging.getLogger("pyraft.host")

S = TypeVar("S")

_STATE_IS_LOST: Final = (
    "Stop the node. Put the original back, or move the directory of this state away and keep the data directory: the "
    "node then builds the state from its log, or gets it from another member. If no member has it, restore a backup"
)

_LOCK: Final = threading.Lock()
_OWNERS: Final[dict[Path, list[StateDirectory]]] = defaultdict(list)
"""This process's open StateDirectory objects, by path; the last in each list owns the directory."""
_TAKEN: Final[Counter[Path]] = Counter()
"""How many times each directory has been claimed."""


class StateDirectory:
    """One state machine's claim on a directory. A newer claim in this process takes over until it is closed."""

    def __init__(self, path: Path, suffix: str = "") -> None:
        """Claim the directory, and create it if necessary. `suffix` is the file name suffix of the states in it.

        Raises DataDirectoryError if another process has locked it.
        """
        refuse_inherited(path)
        make_directory(path, 0o700)
        native.check_path_length(path / "path-length".ljust(len(f"snapshot-999999{suffix}-journal"), "-"))
        self._path = path.resolve()
        self._given_path = path
        """The path without its symbolic links resolved, for error messages."""
        self._suffix = suffix
        self._generation = 0
        with _LOCK:
            self._fd: int = _lock(self._path, _OWNERS[self._path])
            forks.hold_directory(self, self._fd, self._path, ("state-", "snapshot-", "arriving"))
            _OWNERS[self._path].append(self)
            _TAKEN[self._path] += 1

    def find_state(self, names: re.Pattern[str]) -> Path:
        """Return the path of the current state. `names` matches state files, and its first group is their number."""
        matches = (names.fullmatch(path.name) for path in self._given_path.iterdir())
        self._generation = max((int(match[1]) for match in matches if match), default=0)
        return self._state_path(self._generation)

    def replace_state(self, make: Callable[[Path], None], remove: Callable[[Path], None]) -> Path:
        """Call `make` to write a new state durably, make that state current, and return its path.

        If `make` raises, the old state stays. `remove` deletes a state that may be incomplete or missing.
        """
        arriving = self._given_path / f"arriving{self._suffix}"
        path = self._state_path(self._generation + 1)
        taken = _TAKEN[self._path]
        remove(arriving)
        try:
            make(arriving)
            self._rename(arriving, path, taken)
        except BaseException:  # the disk may be full, and the log needs the space
            remove(arriving)
            raise
        self._generation += 1
        sync_directory(self._given_path)
        return path

    def remove_leftover(self, name: str, remove: Callable[[Path], None]) -> None:
        """Delete what an earlier process has left. Raises OSError only if no snapshot could be installed beside it."""
        path = self._given_path / name
        with nullcontext() if name.startswith("arriving") else warn_if_undeletable(path):
            remove(path)

    def _state_path(self, generation: int) -> Path:
        return self._given_path / f"state-{generation}{self._suffix}"

    def _rename(self, old: Path, new: Path, taken: int) -> None:
        """Rename `old` to `new`. Raises RuntimeError if another state machine owns the directory, or has claimed it
        since the claim count was `taken`: that claim has deleted the incomplete state.
        """
        with _LOCK:
            if _OWNERS[self._path][-1:] != [self] or _TAKEN[self._path] != taken:
                raise RuntimeError(f"{self._path} belongs to another state machine of this process by now")
            native.rename(old, new)

    def close(self) -> None:
        """Release the claim on the directory."""
        with _LOCK:
            if self in _OWNERS[self._path]:
                _OWNERS[self._path].remove(self)
                if not any(os.path.sameopenfile(self._fd, other._fd) for other in _OWNERS[self._path]):
                    native.unlock(self._fd)
                forks.release(self)
                os.close(self._fd)
            if not _OWNERS[self._path]:
                del _OWNERS[self._path]


class ReplacedStates(Generic[S]):
    """Open states that snapshots have replaced. Deleting a large state is slow, so worker threads do it."""

    def __init__(self, remove: Callable[[S], None]) -> None:
        """`remove` closes a state, and deletes its files."""
        self._remove = remove
        self.readable: list[S] = []
        """Replaced states that the event loop may still read, until the next save."""
        self._unused: list[S] = []

    def note_save(self) -> None:
        """Mark all replaced states as unused, since the event loop has moved on to the current state."""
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
        """Remove all replaced states, including the readable ones."""
        self._drain(self._unused)
        self._drain(self.readable)

    def _drain(self, states: list[S]) -> None:
        # Two threads may run this at once, so catch IndexError instead of testing for an empty list.
        with suppress(IndexError):
            while True:
                self._remove(states.pop())


@contextmanager
def warn_if_undeletable(path: Path) -> Iterator[None]:
    """Turn an OSError from deleting the unneeded `path` into a warning. The next start tries again."""
    try:
        yield
    except OSError as error:
        logger.warning("%s is no longer needed, but cannot be removed: %s", path, error)


def state_error(path: Path, problem: str) -> DataDirectoryError:
    """Return the error for a state that must not be used."""
    return DataDirectoryError(path, problem, _STATE_IS_LOST)


def _lock(path: Path, owners: list[StateDirectory]) -> int:
    """Lock `path` against other processes, and return the descriptor. `owners` in this process share one lock."""
    fd = native.open_for_lock(path)
    try:
        for owner in owners:
            if os.path.sameopenfile(fd, owner._fd):
                return os.dup2(owner._fd, fd, inheritable=False)
        native.lock(fd)
    except OSError as error:
        os.close(fd)
        if isinstance(error, BlockingIOError):
            raise in_use(path, "another process") from None
        raise
    return fd
