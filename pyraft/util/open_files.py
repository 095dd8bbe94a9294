"""The process's limit on open files, and the file descriptors below it that are reserved for the log.

The library keeps within the limit that it finds. Only a command raises it, because an application and its children may
call `select`, which fails on a descriptor beyond 1,023.
"""

from __future__ import annotations

import errno
import os
import socket
from itertools import islice
from typing import Final

from pyraft.util import native

ADVICE: Final = "raise the limit on open files with `ulimit -n`, or with LimitNOFILE under systemd"

_USUAL_LIMIT: Final = 1024
"""The soft limit in a terminal on Linux. On macOS it is 256."""
_RESERVED: Final = 32
"""The number of file descriptors that clients leave to the log, to snapshots and to other nodes."""
_UNLIMITED: Final = 2**31 - 1


def open_files_limit() -> int:
    """Return the process's soft limit on open files, or a huge number if there is no limit."""
    limit = native.open_files_limit()
    return _UNLIMITED if limit is None else min(limit, _UNLIMITED)


def raise_open_files_limit(count: int = _USUAL_LIMIT) -> None:
    """Raise the soft limit on open files to `count`, as far as the system allows. A higher limit stays as it is.

    Call this function only in a program's `main`, because the limit applies to the whole process and its children.
    """
    native.raise_open_files_limit(count)


def has_reserved_descriptor(end: object) -> bool:
    """Return True if the new socket `end` has one of the process's last file descriptors. A simulated one has none.

    The system hands out the lowest free descriptor, so all lower ones are in use.
    """
    if not isinstance(end, socket.socket):
        return False
    limit = open_files_limit()
    return end.fileno() >= limit - min(_RESERVED, limit // 4)


def are_plentiful(newest: object) -> bool:
    """Return True if the process has at least the usual limit, and the new socket `newest` has not come close to it."""
    return open_files_limit() >= _USUAL_LIMIT and not has_reserved_descriptor(newest)


def with_advice(error: BaseException) -> str:
    """Return the text of `error`, followed by the way out if the process is short of file descriptors."""
    if isinstance(error, OSError) and error.errno == errno.EMFILE:
        return f"{error}; {ADVICE}"
    # SQLite hides the system's error.
    if getattr(error, "sqlite_errorname", "").startswith("SQLITE_CANTOPEN") and _are_few_free():
        return f"{error}; the process is at or near its limit of {open_files_limit()} open files: {ADVICE}"
    return str(error)


def _are_few_free() -> bool:
    """Return True if fewer than `_RESERVED` descriptors are free. It opens none, since the log may need them now."""
    free = filter(_is_free, reversed(range(open_files_limit())))
    return len(list(islice(free, _RESERVED))) < _RESERVED


def _is_free(descriptor: int) -> bool:
    try:
        os.get_inheritable(descriptor)
    except OSError:
        return True
    return False
