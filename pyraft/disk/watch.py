"""FileWatch: detects that files in use were deleted, renamed, replaced or truncated.

The OS lets a process write and sync an open file that was unlinked, without an error. The next start would not find
that data, so a store checks its FileWatch before each commit.

A check usually costs one `stat` of the directory, whose timestamps change with any of its entries, and one call for
each file whose size is watched. That call is `lseek` if the descriptor is known: after a `stat`, Linux may update the
file's timestamp at its next write, and the sync then has to write the inode too.
"""

from __future__ import annotations

import os
import time
from abc import abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Final

_FINE_SECONDS: Final = 0.05
_COARSE_SECONDS: Final = 2.5
"""Two changes to a directory can get the same timestamp: within a kernel tick (fine), or within 2 s where timestamps
are whole seconds (coarse). So a timestamp is trusted only after a full check this long after it was first seen.
"""


class HasFiles:
    """A log store that watches its files. Not a Protocol, since a user's store may have an unrelated `check_files`."""

    @abstractmethod
    def check_files(self) -> None:
        """Raise DataDirectoryError if a file in use was deleted, renamed, replaced or truncated."""

    @abstractmethod
    def probe_disk(self) -> None:
        """Write and sync a few bytes outside the log. Raises OSError, after which the store is still usable."""


class WatchedFile:
    """An open file under watch. `size` is its minimum valid size; `FileWatch.add` describes `grows_to` and `fd`."""

    def __init__(self, path: str, inode: tuple[int, int], size: int, grows_to: int, fd: int) -> None:
        self.path = path
        self.inode = inode
        self.size = size
        self.grows_to = grows_to
        self.fd = fd

    @staticmethod
    def of(path: Path, found: os.stat_result, grows_to: int, fd: int = -1) -> WatchedFile:
        """Build a WatchedFile from `path` and its stat result `found`."""
        return WatchedFile(str(path), (found.st_dev, found.st_ino), min(found.st_size, grows_to), grows_to, fd)


class FileWatch:
    """Watches the files of one directory. `check` may run in several threads, but not during `add` or `forget`."""

    def __init__(
        self,
        directory: Path,
        error: Callable[[Path, str], Exception],
        check_others: Callable[[], None] = lambda: None,
    ) -> None:
        """`error` builds the exception for a path and a problem. `check_others` is called whenever the directory may
        have changed, to check files that are not registered because they come and go.
        """
        self._directory = str(directory.absolute())
        self._error = error
        self._check_others = check_others
        self._files: dict[str, WatchedFile] = {}
        self._sized: list[WatchedFile] = []
        self._seen: tuple[tuple[int, ...], float, bool] = ((), 0.0, False)
        """The directory's last stat stamp, the time when it was first seen, and whether it can be trusted yet."""

    def add(self, name: str, *, fd: int = -1, grows_to: int = 0) -> None:
        """Watch the open file `name`, whose descriptor is `fd` if given.

        With `grows_to`, also report the file if it shrinks, unless it keeps at least that size. These checks move the
        file position of `fd`.
        """
        path = Path(self._directory, name)
        found = os.fstat(fd) if fd >= 0 else self._stat(path)
        self._files[name] = WatchedFile.of(path, found, grows_to, fd)
        self._sized = [file for file in self._files.values() if file.grows_to]

    def forget(self, name: str) -> None:
        """Watch the file `name` no longer."""
        del self._files[name]
        self._sized = [file for file in self._files.values() if file.grows_to]

    def check(self) -> None:
        """Raise if a watched file was deleted, renamed, replaced or truncated."""
        found, now = self._stat(self._directory), time.monotonic()
        stamp = (found.st_dev, found.st_ino, found.st_ctime_ns, found.st_mtime_ns)
        before, since, is_settled = self._seen
        if stamp == before and is_settled:
            for file in self._sized:
                if file.fd < 0:
                    self.check_file(file)
                else:
                    self._check_size(file, os.lseek(file.fd, 0, os.SEEK_END))
            return
        for file in self._files.values():
            self.check_file(file)
        self._check_others()
        seconds = _FINE_SECONDS if found.st_ctime_ns % 1_000_000_000 else _COARSE_SECONDS
        self._seen = (stamp, since, now - since > seconds) if stamp == before else (stamp, now, False)

    def gone(self, path: Path) -> Exception:
        """Return the error for a file that is not there any more."""
        return self._error(path, "was deleted or renamed while it was in use")

    def check_file(self, file: WatchedFile) -> None:
        """Raise if `file` was deleted, renamed, replaced or truncated."""
        found = self._stat(file.path)
        if (found.st_dev, found.st_ino) != file.inode:
            raise self._error(Path(file.path), "was replaced while it was in use")
        self._check_size(file, found.st_size)

    def _check_size(self, file: WatchedFile, size: int) -> None:
        if size < file.size:
            raise self._error(Path(file.path), "was truncated or overwritten while it was in use")
        file.size = min(size, file.grows_to)

    def _stat(self, path: Path | str) -> os.stat_result:
        try:
            return os.stat(path)
        except (FileNotFoundError, NotADirectoryError):
            raise self.gone(Path(path)) from None
