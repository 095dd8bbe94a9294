"""Keeps a SQLite state whole after a failed sync, also if the node restarts without a remount.

After a failed sync, the system may show data that it will never write, and a second sync succeeds. ext4 may even lose
all later writes to the file's new blocks, for as long as their pages stay cached. So:

    the failing process   commits and checkpoints nothing more, and leaves the write-ahead log (WAL) in place
    a start with a WAL    drops the cached pages of both files; its first checkpoint then writes all pages again

The WAL itself is the record of the failure, so nothing has to be written to a failing disk. A checkpoint syncs the WAL
first, so it has every page that the database may lack. The Raft log has the commits that the WAL may lack.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pyraft.host.machines.sqlite_index import close_index, open_index
from pyraft.util import native


class FailedSync:
    """Remembers the first I/O error of the work that syncs one database."""

    def __init__(self) -> None:
        self.error: Exception | None = None

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Run a block that may sync. After an I/O error in such a block, raise that error instead."""
        if self.error is not None:
            raise self.error
        try:
            yield
        except (OSError, sqlite3.Error) as error:
            if isinstance(error, OSError) or getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_IOERR:
                self.error = error
            raise


def drop_cached_pages(database: Path) -> None:
    """Make the system forget what a failed sync may have left of `database` and its WAL. Call this before opening."""
    with suppress(FileNotFoundError, PermissionError):  # Opening the database reports these better.
        fd = open_index(str(database))
        try:
            native.drop_cache(fd)
            is_in_use = native.closing_may_unlock(fd)
        finally:
            close_index(fd)
        if not is_in_use:  # or the index in shared memory would go on naming frames that are gone
            fd = native.open_file(Path(f"{database}-wal"), os.O_RDONLY)
            try:
                with suppress(OSError):  # Only clean pages can be dropped. A failure here loses no synced commit.
                    native.sync_data(fd)
                native.drop_cache(fd)
            finally:
                os.close(fd)
