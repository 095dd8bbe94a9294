"""The error message and exit status of `serve` for each cause of failure. The statuses match raftexample's."""

from __future__ import annotations

import errno
import logging
import socket
import sqlite3
from typing import Final

from pyraft import NodeFailedError
from pyraft.disk.directory import errno_of, is_of_disk
from pyraft.host import DataDirectoryError, GroupError, HostError, LogError

REFUSED: Final = 1
"""Exit status when a restart would fail too: a damaged or locked directory, or an unreadable file."""
BUG: Final = 70
DISK: Final = 74
"""Exit status for a full, failing or hung disk."""
TRY_AGAIN: Final = 75
"""Exit status when a port is taken, or an address or host name is not available yet."""

_ADDRESS_ERRORS: Final = (errno.EADDRINUSE, errno.EADDRNOTAVAIL)
_OF_FILES: Final = ("SQLITE_CORRUPT", "SQLITE_NOTADB", "SQLITE_CANTOPEN", "Corruption", "IO error")


def report(node: int, error: BaseException) -> int:
    """Log why a node stops, and return the status for that cause. Only a bug gets a traceback."""
    if isinstance(error, GroupError) and error.__cause__ is not None:  # the group failed while opening
        error = error.__cause__
    if isinstance(error, NodeFailedError):
        error = error.cause
    error = as_system_error(error)
    status = _status(error)
    logging.error("node %d stops: %s", node, error, exc_info=error if status == BUG else None)
    return status


def _status(error: BaseException) -> int:
    if isinstance(error, DataDirectoryError):
        return DISK if error.is_disk_failure else REFUSED
    if isinstance(error, LogError):
        return DISK
    if isinstance(error, OSError):
        if isinstance(error, socket.gaierror) or error.errno in _ADDRESS_ERRORS:
            return TRY_AGAIN
        return DISK if is_of_disk(error) or isinstance(error, TimeoutError) else REFUSED
    return REFUSED if isinstance(error, ValueError | ImportError | HostError) else BUG


def as_system_error(error: BaseException) -> BaseException:
    """Convert a database error caused by its disk or files to OSError; return any other error unchanged."""
    # RocksDB's binding raises plain Exception
    if not isinstance(error, sqlite3.Error) and type(error) is not Exception:
        return error
    name, text = getattr(error, "sqlite_errorname", ""), str(error)
    if is_of_disk(error):
        return OSError(errno_of(error), text)
    return OSError(text) if (name or text).startswith(_OF_FILES) else error
