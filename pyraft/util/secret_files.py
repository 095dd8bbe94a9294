"""Reads and writes secret files (tokens and keys), with the same permission check in servers and commands.

| File | Result |
| --- | --- |
| on a read-only mount, like Kubernetes, Compose and systemd secrets | accepted, since `chmod` is impossible |
| accessible only to its owner, or owned by root and group-readable | accepted |
| world-writable | refused: any user could substitute their own secret |
| accessible to other users in any other way | accepted, with one warning |

Symbolic links are followed. Only regular files are checked, and none on Windows.
"""

from __future__ import annotations

import logging
import os
import stat
import sys
from pathlib import Path
from typing import BinaryIO, Final

from pyraft.user_input import InputError, StrPath, decode_text, printable, read_at_most
from pyraft.util import native
from pyraft.util.command import shell_word_or

__all__ = ["check_secret", "read_secret", "write_secret"]

logger = logging.getLogger(__name__)

_MAX_BYTES: Final = 16 << 20

_warned: Final[set[tuple[str, int]]] = set()
"""The (path, mode) pairs already warned about, since some files are read repeatedly."""


def read_secret(path: StrPath) -> str:
    """Return the text of a secret file. Raises OSError, or ValueError if the file is world-writable or is not text."""
    with Path(path).open("rb") as file:
        _check(os.fspath(path), os.fstat(file.fileno()))
        return decode_text(read_limited(file), os.fspath(path))


def read_limited(file: BinaryIO) -> bytes:
    """Read an open secret or certificate file to its end. Raises OSError, or InputError if the file is too large."""
    data = read_at_most(file, _MAX_BYTES + 1)
    if len(data) > _MAX_BYTES:
        raise InputError(f"expected at most {_MAX_BYTES >> 20} MiB of secrets or certificates", str(file.name))
    return data


def check_secret(path: StrPath) -> None:
    """Check the permissions of a secret file that other code reads. Raises ValueError if world-writable, or OSError."""
    _check(os.fspath(path), Path(path).stat())


def _check(path: str, found: os.stat_result) -> None:
    if sys.platform == "win32":  # File modes on Windows do not reflect who may read a file.
        return
    mode = stat.S_IMODE(found.st_mode)
    of_others = stat.S_IRWXO | (stat.S_IWGRP if found.st_uid == 0 else stat.S_IRWXG)
    if not mode & of_others or not stat.S_ISREG(found.st_mode) or os.statvfs(path).f_flag & os.ST_RDONLY:
        return
    way_out = f"chmod 600 {shell_word_or(path, 'FILE')}"
    if mode & stat.S_IWOTH:
        raise ValueError(f"{path} has secrets, and every user may change it (mode {mode:04o}): {way_out}")
    if (key := (os.path.abspath(path), mode)) not in _warned:
        _warned.add(key)
        name = printable(path)
        logger.warning("%s has secrets, and is open to other users (mode %04o): %s", name, mode, printable(way_out))


def write_secret(path: StrPath, data: bytes) -> None:
    """Create a new file with mode 0600 and write `data` to it. Raises FileExistsError or another OSError."""
    with open(native.open_file(os.fspath(path), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(data)
