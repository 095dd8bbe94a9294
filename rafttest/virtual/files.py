"""VirtualFiles: snapshots on a disk whose power may fail.

Each file and each directory remembers its state at the last sync and all states since then. After a power failure it
has any of these states, independently of the others. Directories that `DiskFiles` syncs when it creates them are also
durable here.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path
from random import Random
from typing import Any, Final

from pyraft.host.snapshots.files import PLENTY
from rafttest.virtual.process import Process


class _File:
    """The contents of a file, from the synced ones to the present ones."""

    def __init__(self) -> None:
        self.versions = [b""]

    def lose(self, random: Random) -> None:
        """Lose some of what was not synced."""
        self.versions = [random.choice(self.versions)]


class _Directory:
    """The names in a directory, from the synced ones to the present ones."""

    def __init__(self) -> None:
        self.versions: list[dict[str, _File | _Directory]] = [{}]

    def lose(self, random: Random) -> None:
        """Lose some of what was not synced, here and below."""
        self.versions = [random.choice(self.versions)]
        for _, one in sorted(self.versions[0].items()):
            one.lose(random)

    def change(self, names: dict[str, _File | _Directory | None]) -> None:
        """Give these names to others; None: to nothing."""
        changed = {**self.versions[-1], **names}
        self.versions.append({name: one for name, one in changed.items() if one is not None})


class VirtualFiles:
    """Works like MemoryFiles, and adds `lose_power`."""

    def __init__(self) -> None:
        self.free_bytes = PLENTY
        """What `free` returns. It limits no write."""
        self._root = _Directory()

    def copy(self) -> VirtualFiles:
        """Return a copy of all of them."""
        return deepcopy(self)

    def lose_power(self, random: Random) -> None:
        """Lose some of what was not synced."""
        self._root.lose(random)

    def names(self, directory: str) -> list[str]:
        """As in Files."""
        found = self._find(directory)
        return sorted(found.versions[-1]) if isinstance(found, _Directory) else []

    def size(self, path: str) -> int:
        """As in Files."""
        return len(self._file(path).versions[-1])

    def read(self, path: str, offset: int, size: int) -> bytes:
        """As in Files."""
        return self._file(path).versions[-1][offset : offset + size]

    def create(self, path: str) -> None:
        """As in Files."""
        self._make(path).versions.append(b"")

    def write(self, path: str, offset: int, data: bytes) -> None:
        """As in Files."""
        file = self._make(path)
        before = file.versions[-1].ljust(offset, b"\0")
        file.versions.append(before[:offset] + data + before[offset + len(data) :])

    def sync(self, path: str) -> None:
        """As in Files."""
        found = self._find(path)
        if found is None:
            raise FileNotFoundError(path)
        del found.versions[:-1]

    def rename(self, old: str, new: str) -> None:
        """As in Files; within one directory."""
        (place, name), (_, other) = _split(old), _split(new)
        found, parent = self._find(old), self._find(place)
        if found is None or not isinstance(parent, _Directory):
            raise FileNotFoundError(old)
        parent.change({name: None, other: found})

    def remove(self, path: str) -> None:
        """As in Files: one name after the other, and none of it is synced."""
        place, name = _split(path)
        found, parent = self._find(path), self._find(place)
        if isinstance(found, _Directory) and isinstance(parent, _Directory):
            for inner in self.names(path):
                self.remove(f"{path}/{inner}")
                found.change({inner: None})
            parent.change({name: None})

    def take(self, source: Path, path: str) -> None:
        """As in Files."""
        self.write(path, 0, source.read_bytes())
        source.unlink()

    def free(self) -> int:
        """As in Files."""
        return self.free_bytes

    def _find(self, path: str) -> _File | _Directory | None:
        found: _File | _Directory | None = self._root
        for name in filter(None, path.split("/")):
            found = found.versions[-1].get(name) if isinstance(found, _Directory) else None
        return found

    def _file(self, path: str) -> _File:
        found = self._find(path)
        if not isinstance(found, _File):
            raise FileNotFoundError(path)
        return found

    def _make(self, path: str) -> _File:
        """Return a file, which is made if it is not there."""
        place, name = _split(path)
        directory = self._root
        for one in filter(None, place.split("/")):
            inner = directory.versions[-1].get(one)
            if not isinstance(inner, _Directory):
                inner = _Directory()
                directory.change({one: inner})
                del directory.versions[:-1]
            directory = inner
        if name not in directory.versions[-1]:
            directory.change({name: _File()})
        return self._file(path)


class ProcessEndedError(Exception):
    """The process has died during its work. Nobody sees this error."""


_NEED_SPACE: Final = frozenset({"create", "write", "sync", "take"})
"""Calls that fail on a full disk; a system may notice only when a file is synced."""


class FilesOfProcess:
    """VirtualFiles as one process uses them. The process may die at any call, and its later calls have no effect."""

    def __init__(self, files: VirtualFiles, process: Process) -> None:
        self.calls_left: int | None = None
        """The process dies at the call after so many; None: at none."""
        self.is_full = False
        """The disk has no space for more."""
        self.on_use: Callable[[str], None] = lambda _: None
        """Is called with the name of each call."""
        self._files = files
        self._process = process

    def __getattr__(self, name: str) -> Callable[..., Any]:
        """Return a method of VirtualFiles."""
        call: Callable[..., Any] = getattr(self._files, name)

        def reach(*arguments: Any) -> Any:
            if self.calls_left is not None:
                self.calls_left -= 1
                if self.calls_left < 0:
                    self._process.die()
            if not self._process.is_alive:
                raise ProcessEndedError
            self.on_use(name)
            if self.is_full and name in _NEED_SPACE:
                raise OSError(errno.ENOSPC, "the virtual disk is full")
            return call(*arguments)

        return reach


def _split(path: str) -> tuple[str, str]:
    place, _, name = path.rpartition("/")
    return place, name
