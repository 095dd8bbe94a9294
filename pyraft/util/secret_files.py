"""Files with secrets: tokens and keys. Servers and commands apply one rule to all of them.

| The file is | |
| --- | --- |
| on a read-only mount, as the secrets of Kubernetes, Compose and systemd are | used; `chmod` cannot be asked for |
| open to its owner alone, or root's and readable by a group | used |
| writable by every user | refused: anybody could put a secret of their own there |
| open to others in another way | used, with one warning |

Symbolic links are followed.
"""

from __future__ import annotations

import io
import logging
import os
import stat
import sys
from pathlib import Path
from typing import BinaryIO, Final

from pyraft.user_input import InputError, StrPath, decode_text, printable

__all__ = ["check_secret", "read_secret", "write_secret"]

logger = logging.getLogger("pyraft.secret_files")

_MAX_BYTES: Final = 16 << 20

_warned: Final[set[tuple[str, int]]] = set()
"""Paths and their modes. Some files are read again and again."""


def read_secret(path: StrPath) -> str:
    """Return the text of a file with secrets. Raises OSError; ValueError if anybody may change it, or it is no text."""
    with Path(path).open("rb") as file:
        _check(os.fspath(path), os.fstat(file.fileno()))
        return decode_text(read_limited(file), os.fspath(path))


def read_limited(file: BinaryIO) -> bytes:
    """Return all of an open file with secrets or certificates. Raises OSError; InputError if it is too large."""
    data = bytearray()
    while piece := file.read(io.DEFAULT_BUFFER_SIZE):
        data += piece
        if len(data) > _MAX_BYTES:
            raise InputError(f"expected at most {_MAX_BYTES >> 20} MiB of secrets or certificates", str(file.name))
    return bytes(data)


def check_secret(path: StrPath) -> None:
    """Apply the rule to a file that other code reads. Raises ValueError if anybody may change it; OSError."""
    _check(os.fspath(path), Path(path).stat())


def _check(path: str, found: os.stat_result) -> None:
    if sys.platform == "win32":  # its modes do not say who may read
        return
    mode = stat.S_IMODE(found.st_mode)
    of_others = stat.S_IRWXO | (stat.S_IWGRP if found.st_uid == 0 else stat.S_IRWXG)
    if not mode & of_others or not stat.S_ISREG(found.st_mode) or os.statvfs(path).f_flag & os.ST_RDONLY:
        return
    if mode & stat.S_IWOTH:
        raise ValueError(f"{path} has secrets, and every user may change it (mode {mode:04o}): chmod 600 {path}")
    if (key := (os.path.abspath(path), mode)) not in _warned:
        _warned.add(key)
        name = printable(path)
        logger.warning("%s has secrets, and is open to other users (mode %04o): chmod 600 %s", name, mode, name)


def write_secret(path: StrPath, data: bytes) -> None:
    """Make a new file that its owner alone may read. Raises FileExistsError, OSError."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(data)
