"""SqliteLog: the logs of all groups of a node in one SQLite file, `raft.db` in its data directory.

    pyraft.disk.directory      locking the directory, and detecting lost transactions
    pyraft.disk.tables         the schema, and how rows are read and verified
    pyraft.disk.sqlite_rows    how rows are written
    pyraft.disk.entry_table    how the row of an entry is found
    pyraft.disk.transaction    which writes are valid

A single connection commits and checkpoints in one thread. That avoids SQLite's race between the two (see
`pyraft.host.machines.sqlite`), which needs a second connection.

A commit appends the changed pages to SQLite's write-ahead log (WAL) and syncs it. At WAL_LIMIT_BYTES, the WAL is
checkpointed into `raft.db` and overwritten from its start, since a file that does not grow syncs faster.

SQLite and file system errors propagate unchanged; `pyraft.host.log.writer` handles them.
"""

from __future__ import annotations

import errno
import os
import secrets
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from pyraft import MemoryStorage
from pyraft.disk.directory import DataDirectory, DataDirectoryError, LogPlace, damaged, rewrite_file, system_errors
from pyraft.disk.identity import Identity
from pyraft.disk.owner import check_owner, started
from pyraft.disk.sqlite_paths import database_uri
from pyraft.disk.sqlite_rows import SqliteRows, create_tables
from pyraft.disk.tables import Found, Reader, cannot_open
from pyraft.disk.transaction import CheckedStore, Contents, Transaction, View
from pyraft.disk.watch import HasFiles
from pyraft.user_input import StrPath, as_path
from pyraft.util import forks, native

WAL_LIMIT_BYTES: Final = 4 << 20

_SETTINGS: Final = (
    "locking_mode=EXCLUSIVE",  # keeps other processes out, and needs no shared memory
    "journal_mode=WAL",
    "fullfsync=ON",  # on macOS a plain fsync stops at the drive's cache
    "checkpoint_fullfsync=ON",
    "synchronous=FULL",
    "wal_autocheckpoint=0",  # automatic checkpoints do not report errors
    f"journal_size_limit={2 * WAL_LIMIT_BYTES}",  # release the space that a large snapshot took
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
    """Open or create the data directory of `node`, and verify it. Blocks until everything is read.

    `cluster_id` is empty for a joining node. Once a directory has taken part in a group, its stored cluster id takes
    precedence, and is in `SqliteLog.identity`. `random(n)` returns n random bits, for the number of a new directory.

    Raises DataDirectoryError if the directory is in use, another node's, damaged, incomplete, of another format, or
    inaccessible.
    """
    return _open(as_path(directory, "directory"), Identity.of_new_directory(cluster, cluster_id, node, random))


def open_offline(directory: Path) -> SqliteLog:
    """Open an existing data directory, without checking its identity, to change it while its node is stopped.

    Raises DataDirectoryError like `open_sqlite`, or if the directory does not exist.
    """
    return _open(directory, None)


class SqliteLog(SqliteRows, CheckedStore, HasFiles):
    """A LogStore in a SQLite file. Create it with `open_sqlite`."""

    def __init__(
        self,
        directory: LogPlace,
        connection: sqlite3.Connection,
        found: Found,
        *,
        asked: Identity | None,
        resources: ExitStack,
    ) -> None:
        """Sync the existing data, and count a start unless `asked` is None (offline). `close` closes `resources`."""
        SqliteRows.__init__(self, connection, found.format)
        CheckedStore.__init__(self, found.contents)
        forks.own(self)
        self.path = directory.database
        self._directory = directory
        self._resources = resources
        self._sequence = found.sequence
        self._unread = found.storages
        """The logs that were read at opening, by group. Each is cached until it is loaded or written to."""
        self._is_synced = True
        self._database_fd: int | None = None
        """The descriptor that the first failed checkpoint has opened. All retries share it, as on a full disk."""
        directory.watch.add(self.path.name, grows_to=1)
        # If the disk is briefly full when the file is created, SQLite reports WAL mode without using it. Commits then
        # end by deleting a journal file, which no sync makes durable, so they cannot be relied on.
        wal = self.path.with_name(f"{self.path.name}-wal")
        if not wal.exists():
            raise sqlite3.OperationalError("SQLite did not make a write-ahead log")
        # After a failed sync, the OS may show data that is not on disk. A checkpoint rewrites and syncs the whole
        # write-ahead log elsewhere, before anything depends on it. A power failure during the checkpoint is repaired
        # from the write-ahead log, so that must be on disk first.
        rewrite_file(wal, wal.stat().st_size)
        self._checkpoint("TRUNCATE")
        with self.transaction(sync=True) as transaction:
            transaction.identity = started(found.contents, asked)
        directory.sync()  # SQLite syncs the directory too, but does not report a failure
        self._wal = native.open_file(wal, os.O_RDONLY)
        resources.callback(os.close, self._wal)
        directory.watch.add(wal.name, fd=self._wal, grows_to=WAL_LIMIT_BYTES)
        frame_bytes = _FRAME_HEADER_BYTES + int(connection.execute("PRAGMA page_size").fetchone()[0])
        self._limit_at = _WAL_HEADER_BYTES + WAL_LIMIT_BYTES // frame_bytes * frame_bytes

    @property
    def place(self) -> str:
        """The database's path, for error messages."""
        return str(self.path)

    @property
    def connection(self) -> sqlite3.Connection:
        """The connection, for tables other than the log's. Write to them only within `transaction`."""
        return self._connection

    def maintain(self) -> None:
        """Empty the write-ahead log if it has grown to its limit."""
        self._check_usable()
        # The file is reused, so its size says nothing. Instead, test whether the frame at the limit has the header's
        # current salt (https://sqlite.org/fileformat2.html#the_write_ahead_log).
        if native.read_at(self._wal, 8, self._limit_at + 8) == native.read_at(self._wal, 8, 16):
            self.merge()

    def merge(self) -> None:
        """Checkpoint all commits into the database file, so that it is complete without its write-ahead log."""
        self._check_usable()
        self._is_usable = False
        self._directory.check()
        self._checkpoint("RESTART")
        self._is_usable = True

    def close(self) -> None:
        """Checkpoint everything into `raft.db`, close it, and unlock the directory.

        Raises OSError if the checkpoint fails; the file is closed anyway.
        """
        if forks.is_inherited(self):
            return
        with self._resources:  # closes them even on an error
            if self._is_usable:
                self._is_usable = False
                self._checkpoint("TRUNCATE")

    # -- transactions

    def check_files(self) -> None:
        """Raise DataDirectoryError if a file in use was deleted, renamed, replaced or truncated."""
        self._directory.check()

    def probe_disk(self) -> None:
        """Write and sync a few bytes outside the log. Raises OSError."""
        self._directory.probe_disk()

    def resume(self) -> None:
        """Roll back a write that failed on a full disk (`found_no_space`), and make the store usable again."""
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
        """Checkpoint the write-ahead log into the database file, syncing both, and restart it."""
        try:
            with system_errors(self.path):
                busy, _, _ = self._connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
        except OSError:
            # The next start would be too late: SQLite tries again when it closes, and deletes the write-ahead log.
            self._database_fd = drop_cached_database(self.path, self._connection, self._resources, self._database_fd)
            raise
        if busy:
            raise OSError(errno.EBUSY, "the write-ahead log cannot be emptied: the file is in use", str(self.path))


def _open(path: Path, asked: Identity | None) -> SqliteLog:
    """Open a directory for the node with identity `asked`, or for offline use if `asked` is None."""
    with ExitStack() as resources:
        directory = DataDirectory(path, "sqlite", create=asked is not None)
        resources.callback(directory.close)
        mark = directory.open_mark()
        return open_in(directory, mark, asked, resources.pop_all())


def open_in(
    directory: LogPlace, mark: int, asked: Identity | None, resources: ExitStack, reader: type[Reader] = Reader
) -> SqliteLog:
    """Open the log in the locked `directory`. `mark` is the last transaction known to be durable.

    `resources` are closed with the log, or at once if opening fails.
    """
    try:
        # Closing a writable connection deletes the write-ahead log, including any data after a damaged page. So first
        # run all checks that may refuse the directory, read-only.
        found = _owned(directory.database, _read_only(directory.database, mark, reader), asked) if mark > 0 else None
        with explained(directory.database):
            connection = connect(directory.database)
            resources.callback(connection.close)
            configure(connection)
            drop_cached_database(directory.database, connection, resources)
            if found is None or connection.execute("SELECT sequence FROM identity").fetchone() != (found.sequence,):
                path = directory.database
                found = _owned(path, reader(connection, path).read(mark) or _create(connection, path, asked), asked)
            return SqliteLog(directory, connection, found, asked=asked, resources=resources)
    except BaseException:
        resources.close()
        raise


def connect(path: Path) -> sqlite3.Connection:
    """Return a writable connection that has not accessed the file yet. SQLite gives its side files the same mode."""
    with suppress(FileExistsError):  # Closing an existing file would drop this process's locks on it.
        path.resolve().touch(0o600, exist_ok=False)
    return sqlite3.connect(database_uri(path), uri=True, timeout=0, isolation_level=None, check_same_thread=False)


def configure(connection: sqlite3.Connection) -> None:
    """Apply the log's pragmas to a connection, which also puts its file into WAL mode."""
    connection.text_factory = bytes
    for setting in _SETTINGS:
        connection.execute(f"PRAGMA {setting}")


def drop_cached_database(
    path: Path, connection: sqlite3.Connection, resources: ExitStack, fd: int | None = None
) -> int | None:
    """Drop the database from the system's cache if it has a write-ahead log, whose last checkpoint may have failed.

    Otherwise the next checkpoint might not reach the disk. `resources` get a descriptor, and close `connection` before
    it, since closing any descriptor of the file releases SQLite's lock. Pass the result as `fd` to the next call, which
    then opens no further descriptor.
    """
    with suppress(OSError):
        if os.stat(f"{path}-wal").st_size:
            if fd is None:
                fd = native.open_file(path, os.O_RDONLY)
                resources.callback(os.close, fd)
                resources.callback(connection.close)
            native.drop_cache(fd)
    return fd


def found_no_space(error: BaseException) -> bool:
    """Return True if a SQLite write failed on a full disk. Unlike a failed sync, this has committed nothing."""
    return getattr(error.__cause__ or error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL


def _owned(path: Path, found: Found, asked: Identity | None) -> Found:
    if asked is not None:
        check_owner(path, found.contents, asked)
    return found


@contextmanager
def explained(path: Path) -> Iterator[None]:
    """Convert any error from opening or reading the file to a DataDirectoryError."""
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
    """Open the database read-only."""
    found = _read_only(data.database, data.open_mark())
    yield View(found.contents, found.storages.__getitem__)


def _read_only(path: Path, mark: int, reader: type[Reader] = Reader) -> Found:
    """Read and verify the database read-only, so that closing it changes nothing either.

    SQLite creates helper files, such as the write-ahead log's index, which are deleted afterwards.
    """
    helpers = [path.with_name(path.name + suffix) for suffix in ("-shm", "-wal")]
    made = [helper for helper in helpers if not helper.exists()]

    def read(options: str) -> Found | None:
        with closing(sqlite3.connect(database_uri(path.resolve(), options), uri=True, timeout=0)) as connection:
            connection.text_factory = bytes
            return reader(connection, path).read(mark)

    try:
        with explained(path):
            try:
                found = read("mode=ro")
            except sqlite3.OperationalError as error:
                if getattr(error, "sqlite_errorcode", None) != sqlite3.SQLITE_IOERR_SHMMAP:
                    raise
                # A virtual machine's shared folder may be unable to map the index. `readonly_shm` keeps it in memory,
                # but fails on a write-ahead log that has only its header.
                has_frames = os.stat(f"{path.resolve()}-wal").st_size > _WAL_HEADER_BYTES
                found = read("mode=ro&readonly_shm=1" if has_frames else "mode=ro&immutable=1")
    finally:
        for helper in made:
            native.remove(helper, missing_ok=True)
    if found is None:
        raise damaged(path, "nothing was ever written to it")
    return found
