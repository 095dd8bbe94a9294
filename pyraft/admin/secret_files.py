"""Files with secrets: refused if others may read them, as ssh and PostgreSQL do."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from pyraft.user_input import decode_text


def read_secret(path: Path) -> str:
    """Return the text of a file with secrets. Raises OSError; ValueError if others may read it, or it is no text."""
    with path.open("rb") as file:
        _check(path, os.fstat(file.fileno()))
        return decode_text(file.read(), str(path))


def check_secret(path: Path) -> None:
    """Raise ValueError if others may read the file; OSError if there is none."""
    _check(path, path.stat())


def _check(path: Path, found: os.stat_result) -> None:
    """Raise ValueError unless the owner alone may read. A group may read what is root's: so containers get secrets."""
    forbidden = stat.S_IRWXO | (stat.S_IWGRP if found.st_uid == 0 else stat.S_IRWXG)
    if found.st_mode & forbidden:
        mode = stat.S_IMODE(found.st_mode)
        raise ValueError(f"{path} has secrets, and others may read or change it (mode {mode:04o}): chmod 600 {path}")


def write_secret(path: Path, data: bytes) -> None:
    """Make a new file that its owner alone may read. Raises FileExistsError, OSError."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(data)
