"""LoneFile: the file layout of a log that shares its directory with unrelated files.

NAME, NAME-wal      the database (`pyraft.io.log_file`)
NAME-snapshot-N     the data of a large snapshot (`pyraft.io.snapshot_files`)
NAME-synced         the mark, which counts synced commits (`pyraft.disk.directory`)
NAME-lock           locked while a process uses the log
NAME-forming        a new database until it is complete (`pyraft.io.file_format`)
"""

from __future__ import annotations

import stat
from pathlib import Path
from typing import Final

from pyraft.disk.directory import LogPlace, decode_mark, lock_file, make_directory, write_empty_mark
from pyraft.util import forks, native

_PRIVATE: Final = 0o600


class LoneFile(LogPlace):
    """A locked database file and its mark, the side file that counts synced commits."""

    def __init__(self, path: Path) -> None:
        """Lock the database at `path`, which need not exist. Raises DirectoryLockedError, and OSError."""
        super().__init__(path, path.with_name(f"{path.name}-synced"))
        make_directory(self.path)
        native.check_path_length(self.side_file("snapshot-000000"))
        with forks.NO_FORK:
            self._lock_fd = lock_file(self.side_file("lock"), self.mode(), writes_pid=False)
            forks.hold(self, self._lock_fd)

    def side_file(self, suffix: str) -> Path:
        """Return the path of NAME-`suffix`."""
        return self.database.with_name(f"{self.database.name}-{suffix}")

    def mode(self) -> int:
        """Return the permissions for a new file: those of the database, or the owner's alone if there is none yet."""
        try:
            return stat.S_IMODE(self.database.stat().st_mode) | _PRIVATE
        except FileNotFoundError:
            return _PRIVATE

    def mark_bytes(self) -> bytes:
        """Return the raw contents of the mark file, or empty bytes if it is missing."""
        try:
            return self._mark_path.read_bytes()
        except FileNotFoundError:
            return b""

    def peek_mark(self) -> int | None:
        """Return the mark file's commit count; None if the file is missing, damaged, or of an older format."""
        return decode_mark(self.mark_bytes())

    def reset_mark(self) -> None:
        """Replace the mark file with one whose commit count is 0."""
        write_empty_mark(self._mark_path, self.side_file("synced-new"), self.mode())

    def open_mark(self) -> int:
        """Open the mark file for writing, and return its commit count. Raises DataDirectoryError, and OSError."""
        return self._open_mark()
