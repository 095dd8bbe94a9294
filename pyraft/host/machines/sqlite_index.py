"""Descriptors of SQLite's WAL index, the `-shm` file, which must not be closed while a connection uses that file.

Closing one releases all of this process's locks on the file, including SQLite's. The next process to open the database
would then reset the index while we use it (sqlite.org/howtocorrupt.html, 2.2). The same holds for a
descriptor of the database file.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from pyraft.util import forks, native

_KEPT: Final[dict[int, os.stat_result]] = {}
"""The unused descriptors that could not be closed yet, with the status of their files."""


def open_index(path: str) -> int:
    """Return a descriptor for reading the index at `path`."""
    status = os.stat(path)
    with forks.NO_FORK:
        if kept := _kept_for(status):
            del _KEPT[kept[0]]
            return kept[0]
    return native.open_file(path, os.O_RDONLY)


def close_index(index: int) -> None:
    """Keep the descriptor for `open_index` if a connection is left, or else close all that are kept for its file.

    Those of deleted files are closed too.
    """
    try:
        status = os.fstat(index)
    except OSError:  # Its file system has failed.
        os.close(index)
        return
    with forks.NO_FORK:
        _KEPT[index] = status
        if not native.closing_may_unlock(index):
            _close(_kept_for(status))
        _close([fd for fd in _KEPT if _is_gone(fd)])


def close_kept(path: str) -> None:
    """Close the descriptors that are kept for the file at `path`, unless a connection is left."""
    with forks.NO_FORK, suppress(OSError):
        kept = _kept_for(os.stat(path)) if _KEPT else []
        if kept and not native.closing_may_unlock(kept[0]):
            _close(kept)


def _kept_for(file: os.stat_result) -> list[int]:
    return [fd for fd, status in _KEPT.items() if os.path.samestat(status, file)]


def _is_gone(fd: int) -> bool:
    try:
        return os.fstat(fd).st_nlink == 0
    except OSError:
        return True


def _close(fds: list[int]) -> None:
    for fd in fds:
        del _KEPT[fd]
        with suppress(OSError):  # Nothing was written, and the file may be that of another state.
            os.close(fd)


native.register_at_fork(after_in_child=lambda: _close(list(_KEPT)))  # A child inherits none of SQLite's locks.
