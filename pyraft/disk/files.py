"""File storage for snapshots, on disk or in memory.

Paths are `/`-separated strings, relative to the storage root. System errors propagate as OSError, and a missing file
raises FileNotFoundError. Calls are independent, so several threads may work on different files at once.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Protocol

from pyraft.disk.directory import make_directory, sync_directory
from pyraft.user_input import StrPath, as_path, escaped_logger
from pyraft.util import native
from pyraft.util.paths import anchored

logger = escaped_logger("pyraft.host")

PLENTY: Final = 1 << 62


class Files(Protocol):
    """Storage for snapshot files. A write, rename or removal is durable once the file or its directory is synced."""

    def names(self, directory: str) -> list[str]:
        """Return the sorted entries of `directory`, or an empty list if it is missing. An empty string means the
        root.
        """
        ...

    def size(self, path: str) -> int:
        """Return the size of a file in bytes."""
        ...

    def read(self, path: str, offset: int, size: int) -> bytes:
        """Read `size` bytes from `offset`, or fewer if the file ends first."""
        ...

    def create(self, path: str) -> None:
        """Create an empty file, and its directory if needed. An existing file is replaced."""
        ...

    def write(self, path: str, offset: int, data: bytes) -> None:
        """Write `data` at `offset`, creating the file and its directory if needed."""
        ...

    def sync(self, path: str) -> None:
        """Make a file's contents, or a directory's entries, durable."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Rename a directory atomically."""
        ...

    def remove(self, path: str) -> None:
        """Remove a directory and its contents, if it exists."""
        ...

    def take(self, source: Path, path: str) -> None:
        """Move the file `source` from the local file system to `path`."""
        ...

    def free(self) -> int:
        """Return the number of free bytes on the disk."""
        ...


class DiskFiles:
    """Stores snapshot files in a directory on disk."""

    def __init__(self, place: StrPath) -> None:
        """Use the directory `place`, which is created on the first write."""
        self.place = anchored(as_path(place, "place"))

    def names(self, directory: str) -> list[str]:
        """Return the sorted names of the entries in `directory`, or an empty list if the directory does not exist."""
        try:
            return sorted(os.listdir(self.place / directory))
        except FileNotFoundError:
            return []

    def size(self, path: str) -> int:
        """Return the size of the file at `path`, in bytes."""
        return (self.place / path).stat().st_size

    def read(self, path: str, offset: int, size: int) -> bytes:
        """Return `size` bytes of the file at `path`, starting at `offset`. The result is shorter if the file ends
        first.
        """
        fd = native.open_file(self.place / path, os.O_RDONLY)
        try:
            data = native.read_at(fd, size, offset)
            while 0 < len(data) < size and (more := native.read_at(fd, size - len(data), offset + len(data))):
                data += more
            return data
        finally:
            os.close(fd)

    def create(self, path: str) -> None:
        """Create an empty file at `path`, replacing any existing file. A missing directory is created too."""
        os.close(self._open(path, os.O_TRUNC))

    def write(self, path: str, offset: int, data: bytes) -> None:
        """Write `data` to the file at `path`, starting at `offset`. The file and its directory are created if
        needed.
        """
        fd = self._open(path)
        try:
            view = memoryview(data)
            while view:
                written = native.write_at(fd, view, offset)
                view, offset = view[written:], offset + written
        finally:
            os.close(fd)

    def _open(self, path: str, flags: int = 0) -> int:
        target = self.place / path
        flags |= os.O_WRONLY | os.O_CREAT
        try:
            return native.open_file(target, flags, 0o600)
        except FileNotFoundError:
            make_directory(target.parent, 0o700)
            return native.open_file(target, flags, 0o600)

    def sync(self, path: str) -> None:
        """Sync the file at `path` to disk. If `path` is a directory, sync its list of entries."""
        sync_directory(self.place / path)  # also works for a file

    def rename(self, old: str, new: str) -> None:
        """Atomically rename the directory `old` to `new`."""
        native.rename(self.place / old, self.place / new)

    def remove(self, path: str) -> None:
        """Delete the directory at `path` with all its contents. Do nothing if the directory does not exist."""
        try:
            native.remove_tree(self.place / path)
        except FileNotFoundError:
            return

    def take(self, source: Path, path: str) -> None:
        """Move the file `source` from the file system to `path` in this storage."""
        target = self.place / path
        make_directory(target.parent, 0o700)
        native.rename(source, target)

    def free(self) -> int:
        """Return the number of bytes that are available on the disk, or a large constant if the disk does not tell.

        Some FUSE and network file systems report a size of zero, or do not support `statvfs`.
        """
        place = self.place
        while place.parents and not place.exists():
            place = place.parent
        free = native.free_bytes(place)
        return PLENTY if free is None else free


class MemoryFiles:
    """Stores snapshot files in memory, for tests and for hosts without a data directory."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._files: dict[str, bytearray] = {}

    def copy(self) -> MemoryFiles:
        """Return a new `MemoryFiles` object that holds an independent copy of every file."""
        copied = MemoryFiles()
        with self._lock:
            copied._files = {path: file[:] for path, file in self._files.items()}
        return copied

    def names(self, directory: str) -> list[str]:
        """Return the sorted names of the entries in `directory`, or an empty list if the directory does not exist."""
        start = f"{directory}/" if directory else ""
        with self._lock:
            return sorted({path[len(start) :].split("/")[0] for path in self._files if path.startswith(start)})

    def size(self, path: str) -> int:
        """Return the size of the file at `path`, in bytes."""
        return len(self._find(path))

    def read(self, path: str, offset: int, size: int) -> bytes:
        """Return `size` bytes of the file at `path`, starting at `offset`. The result is shorter if the file ends
        first.
        """
        return bytes(self._find(path)[offset : offset + size])

    def create(self, path: str) -> None:
        """Create an empty file at `path`, replacing any existing file. A missing directory is created too."""
        with self._lock:
            self._files[path] = bytearray()

    def write(self, path: str, offset: int, data: bytes) -> None:
        """Write `data` to the file at `path`, starting at `offset`. The file and its directory are created if
        needed.
        """
        with self._lock:
            file = self._files.setdefault(path, bytearray())
            file.extend(bytes(max(0, offset - len(file))))
            file[offset : offset + len(data)] = data

    def sync(self, path: str) -> None:
        """Do nothing, because files in memory have no disk to be synced to."""

    def rename(self, old: str, new: str) -> None:
        """Atomically rename the directory `old` to `new`."""
        with self._lock:
            moved = [path for path in self._files if path.startswith(f"{old}/")]
            if not moved:
                raise FileNotFoundError(old)
            for path in moved:
                self._files[new + path[len(old) :]] = self._files.pop(path)

    def remove(self, path: str) -> None:
        """Delete the directory at `path` with all its contents. Do nothing if the directory does not exist."""
        with self._lock:
            for name in [name for name in self._files if name.startswith(f"{path}/")]:
                del self._files[name]

    def take(self, source: Path, path: str) -> None:
        """Move the file `source` from the file system to `path` in this storage."""
        self.write(path, 0, source.read_bytes())
        native.remove(source)

    def free(self) -> int:
        """Return a large constant as the number of free bytes, because these files use no disk."""
        return PLENTY

    def _find(self, path: str) -> bytearray:
        with self._lock:
            if path not in self._files:
                raise FileNotFoundError(path)
            return self._files[path]


@contextmanager
def warn_if_undeletable(files: Files, group: str, directory: str) -> Iterator[None]:
    """Turn an OSError from deleting the unneeded `directory` into a warning, so that the work around it goes on.

    The warning names the directory, because the error may have only the name of a file in it.
    """
    try:
        yield
    except OSError as error:
        path = files.place / directory if isinstance(files, DiskFiles) else directory
        logger.warning("group %s: %s is no longer needed, but cannot be removed: %s", group, path, error)
