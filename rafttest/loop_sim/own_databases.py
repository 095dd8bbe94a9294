"""OwnDatabase: what a power loss leaves of an SQLite database that a program opens itself.

SQLite syncs in C, so only `PRAGMA synchronous` tells what is durable. A database survives whole, unless that is OFF, or
NORMAL in WAL mode. Its files are then copied before the first unsynced commit, and a power loss takes it back to them.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from pathlib import Path
from typing import Final

from pyraft.util import native
from rafttest.loop_sim.own_files import MAX_FILE_BYTES

SUFFIXES: Final = ("", "-wal", "-journal", "-shm")

_COMMENTS: Final = r"(?:\s|--[^\n]*\n|/\*.*?\*/)*"
_SETTING: Final = re.compile(rf"{_COMMENTS}pragma\s+(?:\W?main\W?\.)?synchronous\s*[=(]\W*(\w+)", re.I | re.S)


class Synchronous(Enum):
    OFF = auto()
    NORMAL = auto()
    FULL = auto()


_LEVELS: Final = {
    **dict.fromkeys(("off", "0", "no", "false"), Synchronous.OFF),
    **dict.fromkeys(("normal", "1", "on", "yes", "true"), Synchronous.NORMAL),
}


def level_set_by(statement: str) -> Synchronous | None:
    """Return the value that `statement` gives to `PRAGMA synchronous`, or None if it does something else."""
    setting = _SETTING.match(statement)
    return None if setting is None else _LEVELS.get(setting[1].lower(), Synchronous.FULL)


class OwnDatabase:
    """One database during the life of one process."""

    def __init__(self, path: Path) -> None:
        self.level = Synchronous.FULL
        """The setting of the connection that has acted last."""
        self.is_opaque = False
        """True if it was too large to copy."""
        self._path = path
        self._inode = 0
        self._synced: dict[str, bytes] | None = None
        """The content of each file before the first unsynced commit, by its suffix. None if all commits are synced."""
        self._before_syncing: dict[str, bytes] | None = None
        """The files before the last transaction, if that syncs earlier commits provided that it changes something."""

    def before_transaction(self) -> None:
        """Note that a transaction begins with the setting `level`."""
        self._sync_if_changed()
        is_unsynced = self.level is Synchronous.OFF or (
            self.level is Synchronous.NORMAL and self._file("-wal").exists()
        )
        if not self._path.exists():
            self.sync()
        elif not is_unsynced:
            self._before_syncing = None if self._synced is None else self._read()
        elif self._path.stat().st_size > MAX_FILE_BYTES:
            self.is_opaque = True
            self.sync()
        elif not self._can_go_back():
            self._inode, self._synced = self._path.stat().st_ino, self._read()

    def sync(self) -> None:
        """Make all commits durable."""
        self._synced = self._before_syncing = None

    def _sync_if_changed(self) -> None:
        """Settle the last transaction. SQLite syncs nothing in one that changes no page, whatever the setting."""
        before, self._before_syncing = self._before_syncing, None
        if before is not None and before != self._read():
            self.sync()

    def has_file(self, inode: int) -> bool:
        return any(file.exists() and file.stat().st_ino == inode for file in map(self._file, SUFFIXES))

    def lose_power(self, copy: Path) -> bool:
        """Undo the unsynced commits in `copy`, a copy of the database. Return True if there were any."""
        self._sync_if_changed()
        if self._synced is None or not self._can_go_back() or self._synced == self._read():
            return False
        for suffix in SUFFIXES:
            native.remove(Path(f"{copy}{suffix}"), missing_ok=True)
        for suffix, content in self._synced.items():
            Path(f"{copy}{suffix}").write_bytes(content)
        return True

    def _can_go_back(self) -> bool:
        """Return False if the file was replaced, or changed by a checkpoint, which syncs unless the level is OFF."""
        if self._synced is None or not self._path.exists() or self._path.stat().st_ino != self._inode:
            return False
        return self.level is Synchronous.OFF or self._path.read_bytes() == self._synced[""]

    def _read(self) -> dict[str, bytes]:
        files = {suffix: self._file(suffix) for suffix in SUFFIXES if suffix != "-shm"}  # SQLite rebuilds that one.
        return {suffix: file.read_bytes() for suffix, file in files.items() if file.exists()}

    def _file(self, suffix: str) -> Path:
        return Path(f"{self._path}{suffix}")
