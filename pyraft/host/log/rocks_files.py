"""RocksFiles: the files of an open RocksDB, watched and synced from Python.

rocksdict keeps the GIL while RocksDB syncs, which stops the event loop whichever thread asks. And its wheel for macOS
is built without F_FULLFSYNC, so those syncs stop at the drive's cache. So batches are written without a sync, which
hands them to the system, and the write-ahead log is synced here.

    000012.log    the write-ahead log: a batch goes to the file with the highest number, whole. RocksDB begins another
                  when it starts to write a table, and deletes the older ones when that is durable
"""

from __future__ import annotations

import ctypes
import os
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from pyraft.host.log.directory import DataDirectoryError, sync_directory, system_errors
from pyraft.host.log.segments.files import sync_file
from pyraft.host.log.watch import FileWatch, WatchedFile

_WAL: Final = re.compile(r"([0-9]+)\.log")


@cache
def _protect_forked_children() -> None:
    """At the exit of a process RocksDB joins its threads. A forked child does not have them, and crashes with glibc.
    So there the exit flushes C's streams and ends before that, when Python has done all of its part.
    """
    libc = ctypes.CDLL(None)
    if hasattr(libc, "on_exit") and hasattr(libc, "fcloseall"):
        for function in (libc._exit, libc.fcloseall):  # the last runs first, and each gets the exit code
            os.register_at_fork(after_in_child=partial(libc.on_exit, function, None))


class _Wal(NamedTuple):
    number: int
    fd: int
    file: WatchedFile


class RocksFiles:
    """The files at one path. `check` may run beside the other methods, which one thread calls at a time."""

    def __init__(
        self, path: Path, tables: Callable[[], Iterable[str]], error: Callable[[Path, str], Exception]
    ) -> None:
        """`tables` returns the names of the tables that the database needs now. `error`: as in FileWatch."""
        _protect_forked_children()
        self._path = path.absolute()
        self._tables = tables
        self._error = error
        self._names: set[str] = set()
        """The names in the directory when all that is needed was last found among them."""
        self._wal: _Wal | None = None
        self._size = 0
        """Its size after the last batch."""
        self._older: list[int] = []
        """Earlier write-ahead logs that are open, because they may not be durable."""
        self._is_named = False
        """The name of the write-ahead log is durable."""
        self._lock = _inode(self._path / "LOCK")
        """RocksDB keeps this file open. Do not open it: closing it again would give up RocksDB's lock."""
        self._watch = FileWatch(path, error, self._check_names)
        self._fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)  # so that no other directory gets its inode
        try:
            self._watch.add("", fd=self._fd)
            self._find_wal()
        except BaseException:
            self._close_own()
            raise

    def check(self) -> None:
        """Raise unless the directory and the files that the database needs are still there."""
        if self._fd < 0:
            return  # the database is closed, and says so itself
        self._watch.check()
        wal = self._wal
        if wal is not None:
            try:
                self._watch.check_file(wal.file)
            except Exception:
                if os.path.exists(wal.file.path) or self._last_wal()[0] <= wal.number:
                    raise

    def note_write(self) -> None:
        """Find out where the batch has gone that was written just now; call it after each."""
        size = -1 if self._wal is None else os.fstat(self._wal.fd).st_size
        if size > self._size:
            self._size = size
        elif not self._find_wal():
            raise self._error(self._path, "has a write-ahead log that does not grow with what is written")

    def sync(self) -> None:
        """Make all batches durable."""
        while self._older:
            sync_file(self._older[0])
            os.close(self._older.pop(0))
        if self._wal is not None:
            sync_file(self._wal.fd)
        if not self._is_named:
            sync_directory(self._path)
            self._is_named = True

    def close(self, database: Any) -> bool:
        """Close `database`, which these files belong to; return whether they were all there. Raises OSError."""
        if self._fd < 0:
            return False
        try:
            self.check()
        except (DataDirectoryError, OSError):
            self._abandon(database)
            return False
        else:
            with system_errors(self._path):
                database.close()
            return True
        finally:
            self._close_own()

    def _abandon(self, database: Any) -> None:
        with suppress(Exception):  # the binding has no other kind; it cannot write its last table
            if (self._path / "CURRENT").exists() and _inode(self._path / "LOCK") != self._lock:
                # Another database is at the path now. RocksDB would take its files for leftovers and delete them when
                # it is closed, so it never is, not even when the interpreter ends.
                ctypes.pythonapi.Py_IncRef(ctypes.py_object(database))
                database.cancel_all_background(True)
            else:
                database.close()

    def _close_own(self) -> None:
        fds = [*self._older, self._fd, -1 if self._wal is None else self._wal.fd]
        self._older, self._fd, self._wal = [], -1, None
        for fd in fds:
            if fd >= 0:
                os.close(fd)

    def _last_wal(self) -> tuple[int, str]:
        found = filter(None, map(_WAL.fullmatch, os.listdir(self._path)))
        return max(((int(match[1]), match[0]) for match in found), default=(0, ""))

    def _find_wal(self) -> bool:
        """Go on with the newest write-ahead log; return False if there is no newer one."""
        number, name = self._last_wal()
        if number <= (0 if self._wal is None else self._wal.number):
            return False
        fd = os.open(self._path / name, os.O_RDONLY | os.O_CLOEXEC)
        found = os.fstat(fd)
        if self._wal is not None:
            self._older.append(self._wal.fd)
        self._wal = _Wal(number, fd, WatchedFile.of(self._path / name, found, grows_to=1 << 62))
        self._size, self._is_named = found.st_size, False
        for deleted in [older for older in self._older if os.fstat(older).st_nlink == 0]:  # it is in a table by now
            self._older.remove(deleted)
            os.close(deleted)
        return True

    def _check_names(self) -> None:
        if set(os.listdir(self._path)) == self._names:
            return
        # RocksDB deletes a file only when it needs it no more: what it needs before and after a listing is in it.
        needed = self._needed()
        names = set(os.listdir(self._path))
        if (missing := needed - names) and (missing := missing & self._needed()):
            raise self._watch.gone(self._path / min(missing))
        self._names = names

    def _needed(self) -> set[str]:
        needed = {"CURRENT", *(name.lstrip("/") for name in self._tables())}
        with suppress(FileNotFoundError):
            needed.add((self._path / "CURRENT").read_text("ascii", "replace").strip())  # it names the manifest
        return needed


def _inode(path: Path) -> tuple[int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_dev, found.st_ino


def has_records(path: Path) -> bool:
    """Return whether a directory has a table or a write-ahead log with something in it."""
    return path.is_dir() and any(file.suffix in (".sst", ".log") and file.stat().st_size for file in path.iterdir())
