"""SqliteLog: the logs of all groups of a node in one SQLite file, `raft.db` in its data directory.

    pyraft.host.log.directory      who may use the directory, and how much must be there
    pyraft.host.log.tables         what a row looks like, and how all of them are read and checked
    pyraft.host.log.sqlite_rows    how rows are written
    pyraft.host.log.entry_table    how the row of an entry is found
    pyraft.host.log.transaction    what may be written

There is one connection, which commits and checkpoints in one thread: SQLite's race between the two (see
`pyraft.host.durable`) needs a second one.

A commit appends the changed pages to SQLite's write-ahead log and syncs that. When it has grown to WAL_LIMIT_BYTES, its
pages are brought into `raft.db`, and it is overwritten from its beginning: a file that does not grow is synced faster.

Errors of SQLite and of the file system pass through as they are; `pyraft.host.log.writer` decides what they mean.
"""

from __future__ import annotations

import errno
import os
import secrets
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

from pyraft import MemoryStorage
from pyraft.host.base import forks
from pyraft.host.identity import Identity
from pyraft.host.log.directory import DataDirectory, DataDirectoryError, LogPlace, damaged, system_errors
from pyraft.host.log.owner import check_owner, started
from pyraft.host.log.sqlite_rows import SqliteRows, create_tables
from pyraft.host.log.tables import Found, Reader, cannot_open
from pyraft.host.log.transaction import CheckedStore, Contents, Transaction, View
from pyraft.host.log.watch import HasFiles
from pyraft.user_input import StrPath, as_path

WAL_LIMIT_BYTES: Final = 4 << 20

_SETTINGS: Final = (
    "locking_mode=EXCLUSIVE",  # no other process, and no memory map shared with one
    "journal_mode=WAL",
    "fullfsync=ON",  # on macOS a plain fsync stops at the drive's cache
    "checkpoint_fullfsync=ON",
    "synchronous=FULL",
    "wal_autocheckpoint=0",  # SQLite's own does not report errors
    f"journal_size_limit={2 * WAL_LIMIT_BYTES}",  # the space that a large snapshot took is given back
    "secure_delete=OFF",
    "temp_store=MEMORY",
    "trusted_schema=OFF",
    "cell_size_check=ON",
)

_WAL_HEADER_BYTES: Final = 32
_FRAME_HEADER_BYTES: Final = 24


def open_sqlite(
    directory: StrPath,
    *,
    cluster: str,
    cluster_id: str,
    node: int,
    random: Callable[[int], int] = secrets.randbits,
) -> SqliteLog:
    """Open the data directory of `node`, or create it, and check all that is in it. Blocks until everything is read.

    `cluster_id` is empty for a node that joins. What an existing directory says of itself counts, as soon as it has
    taken part in a group: then its own cluster id stays, and is in `SqliteLog.identity`. `random` returns so many
    random bits; it is asked for the number of a new directory.

    Raises DataDirectoryError: in use, somebody else's, damaged, incomplete, of another format, or not accessible.
    """
    return _open(as_path(directory, "directory"), Identity.of_new_directory(cluster, cluster_id, node, random))


def open_offline(directory: Path) -> SqliteLog:
    """Open an existing data directory, whoever it belongs to, to change it while its node is stopped.

    Raises DataDirectoryError as `open_sqlite`, or if there is none.
    """
    return _open(directory, None)


class SqliteLog(SqliteRows, CheckedStore, HasFiles):
    """An open file, as a LogStore: see `open_sqlite`."""

    def __init__(
        self,
        directory: LogPlace,
        connection: sqlite3.Connection,
        found: Found,
        *,
        asked: Identity | None,
        resources: ExitStack,
    ) -> None:
        """Make sure that all that was found is durable, and count the start if it is one: if a node `asked` for it.

        `resources`: what `close` closes.
        """
        SqliteRows.__init__(self, connection, found.format)
        CheckedStore.__init__(self, found.contents)
        forks.own(self)
        self.path = directory.database
        self._directory = directory
        self._resources = resources
        self._sequence = found.sequence
        self._unread = found.storages
        """The logs as they were at the opening, until they are given away or written to."""
        self._is_synced = True
        directory.watch.add(self.path.name, grows_to=1)
        # If the disk is full for a moment when the file is made, SQLite says that it uses a write-ahead log, and does
        # not. Then commits end with the removal of a file, and no sync makes that durable: nothing may rely on one.
        wal = self.path.with_name(f"{self.path.name}-wal")
        if not wal.exists():
            raise sqlite3.OperationalError("SQLite did not make a write-ahead log")
        # After a failed sync the system may show data that the disk does not have. Writing and syncing all that the
        # write-ahead log holds once more, in another place, makes it true before anything is built on it.
        self._checkpoint("TRUNCATE")
        with self.transaction(sync=True) as transaction:
            transaction.identity = started(found.contents, asked)
        directory.sync()  # SQLite syncs the names too, but does not say when that fails
        self._wal = os.open(wal, os.O_RDONLY | os.O_CLOEXEC)
        resources.callback(os.close, self._wal)
        directory.watch.add(wal.name, fd=self._wal, grows_to=WAL_LIMIT_BYTES)
        frame_bytes = _FRAME_HEADER_BYTES + int(connection.execute("PRAGMA page_size").fetchone()[0])
        self._limit_at = _WAL_HEADER_BYTES + WAL_LIMIT_BYTES // frame_bytes * frame_bytes

    @property
    def place(self) -> str:
        """As in LogStore."""
        return str(self.path)

    @property
    def connection(self) -> sqlite3.Connection:
        """The connection, for other tables than those of the log. Write to them only within `transaction`."""
        return self._connection

    def maintain(self) -> None:
        """Empty the write-ahead log if it has grown to its limit."""
        self._check_usable()
        # The file is overwritten, so its size says nothing. The header and each frame written since begin with, or
        # contain, the same two random numbers (https://sqlite.org/fileformat2.html#the_write_ahead_log).
        if os.pread(self._wal, 8, self._limit_at + 8) == os.pread(self._wal, 8, 16):
            self.merge()

    def merge(self) -> None:
        """Bring all commits into the database file, so that it has them without its write-ahead log."""
        self._check_usable()
        self._is_usable = False
        self._directory.check()
        self._checkpoint("RESTART")
        self._is_usable = True

    def close(self) -> None:
        """Bring everything into `raft.db`, close it and let another process have the directory.

        Raises OSError if the file could not be closed in order; it is closed all the same.
        """
        if forks.is_inherited(self):
            return
        with self._resources:  # left by an error, too, it closes them
            if self._is_usable:
                self._is_usable = False
                self._checkpoint("TRUNCATE")

    # -- transactions

    def check_files(self) -> None:
        """Raise DataDirectoryError if a file in use was deleted, renamed, replaced or truncated."""
        self._directory.check()

    def resume(self) -> None:
        """Go on after a write that `found_no_space`, as if it had not been tried."""
        with system_errors(self.path):
            self.roll_back()
        self._is_usable = True

    def _begin(self, sync: bool) -> Transaction:
        self.check_files()
        if sync != self._is_synced:
            self._connection.execute(f"PRAGMA synchronous={'FULL' if sync else 'NORMAL'}")
            self._is_synced = sync
        self._connection.execute("BEGIN IMMEDIATE")
        return Transaction(self._contents, self)

    def _commit(self, transaction: Transaction, sync: bool) -> None:
        for group in (*transaction.groups, *transaction.logs):
            self._unread.pop(group, None)
        self.write_summaries(transaction, self._contents, self._sequence + 1)
        self._connection.execute("COMMIT")
        self._sequence += 1
        if sync:
            self._directory.set_mark(self._sequence)

    def _read(self, group: int) -> MemoryStorage:
        storage = self._unread.pop(group, None)
        return storage if storage is not None else Reader(self._connection, self.path).logs(group)[group][1]

    def _checkpoint(self, mode: str) -> None:
        """Bring what the write-ahead log holds into the database file, both synced, and begin it anew."""
        with system_errors(self.path):
            busy, _, _ = self._connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
        if busy:
            raise OSError(errno.EBUSY, "the write-ahead log cannot be emptied: the file is in use", str(self.path))


def _open(path: Path, asked: Identity | None) -> SqliteLog:
    """Open a directory for the node that `asked`; for whoever it belongs to if there is none."""
    with ExitStack() as resources:
        directory = DataDirectory(path, "sqlite", create=asked is not None)
        resources.callback(directory.close)
        mark = directory.open_mark()
        return open_in(directory, mark, asked, resources.pop_all())


def open_in(
    directory: LogPlace, mark: int, asked: Identity | None, resources: ExitStack, reader: type[Reader] = Reader
) -> SqliteLog:
    """Open the log of a place that is locked, and whose mark counts `mark` transactions.

    `resources` are closed with the log, or at once if it does not open.
    """
    try:
        # A connection that may write deletes the write-ahead log when it is closed, with whatever follows a damaged
        # page. So whatever may refuse the directory comes first.
        found = _owned(directory.database, _read_only(directory.database, mark, reader), asked) if mark > 0 else None
        with explained(directory.database):
            connection = connect(directory.database)
            resources.callback(connection.close)
            configure(connection)
            if found is None or connection.execute("SELECT sequence FROM identity").fetchone() != (found.sequence,):
                path = directory.database
                found = _owned(path, reader(connection, path).read(mark) or _create(connection, path, asked), asked)
            return SqliteLog(directory, connection, found, asked=asked, resources=resources)
    except BaseException:
        resources.close()
        raise


def connect(path: Path) -> sqlite3.Connection:
    """Return a connection that may write, and has not touched the file yet."""
    return sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)


def configure(connection: sqlite3.Connection) -> None:
    """Give a connection the settings of a log, and its file a write-ahead log."""
    connection.text_factory = bytes
    for setting in _SETTINGS:
        connection.execute(f"PRAGMA {setting}")


def found_no_space(error: BaseException) -> bool:
    """Return True if SQLite could not write for lack of space. Unlike a failed sync, that has committed nothing."""
    return getattr(error.__cause__ or error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL


def _owned(path: Path, found: Found, asked: Identity | None) -> Found:
    if asked is not None:
        check_owner(path, found.contents, asked)
    return found


@contextmanager
def explained(path: Path) -> Iterator[None]:
    """Turn whatever a file that cannot be read makes SQLite and its binding raise into a DataDirectoryError."""
    try:
        yield
    except DataDirectoryError:
        raise
    except Exception as error:
        cause = error.__cause__ if isinstance(error.__cause__, sqlite3.Error) else error
        raise cannot_open(path, cause) from cause


def _create(connection: sqlite3.Connection, path: Path, asked: Identity | None) -> Found:
    if asked is None:
        raise damaged(path, "nothing was ever written to it")
    connection.execute("BEGIN IMMEDIATE")
    create_tables(connection, asked)
    connection.execute("COMMIT")
    return Found(Contents(asked), 1, {})


@contextmanager
def look(data: DataDirectory) -> Iterator[View]:
    """Read the database without a write to it."""
    found = _read_only(data.database, data.open_mark())
    yield View(found.contents, found.storages.__getitem__)


def _read_only(path: Path, mark: int, reader: type[Reader] = Reader) -> Found:
    """Read and check the database without a write to it, and without the changes that closing it makes.

    SQLite needs an index of the write-ahead log for that, in a file of its own: it is removed again.
    """
    helpers = [path.with_name(path.name + suffix) for suffix in ("-shm", "-wal")]
    made = [helper for helper in helpers if not helper.exists()]
    try:
        with (
            explained(path),
            closing(sqlite3.connect(f"{path.resolve().as_uri()}?mode=ro", uri=True, timeout=0)) as connection,
        ):
            connection.text_factory = bytes
            found = reader(connection, path).read(mark)
    finally:
        for helper in made:
            helper.unlink(missing_ok=True)
    if found is None:
        raise damaged(path, "nothing was ever written to it")
    return found
