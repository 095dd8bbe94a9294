"""Paths that are kept after they were opened. They must mean the same when the program has called `os.chdir`."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

__all__ = ["KeptPath", "anchored"]


def anchored(path: Path) -> Path:
    """Return the absolute path that `path` means now. Symbolic links stay, because a renewal may switch them.

    The path stays relative if an absolute one would not work: the user may not search a parent of the working
    directory, or its name is not UTF-8, which RocksDB needs.
    """
    if path.is_absolute():
        return path
    try:
        start, parts = Path.cwd(), list(path.parts)
        while parts and parts[0] == os.pardir:  # The program may later delete the directory that it started in.
            start = start.parent
            del parts[0]
        start.stat()
        str(start).encode()
    except (OSError, UnicodeError):
        return path
    return start.joinpath(*parts).absolute()  # Windows' `D:name` is still relative after the join.


class KeptPath:
    """A path that survives both `os.chdir` and a renaming of the working directory, though not the two together.

    `Path(kept)` is the given path while the process stays in its working directory, and otherwise the anchored one.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._given = Path(path)
        self._anchored = anchored(self._given)
        self._working_directory: os.stat_result | None = None
        if self._given != self._anchored:
            with suppress(OSError):
                self._working_directory = os.stat(os.curdir)

    def __fspath__(self) -> str:
        with suppress(OSError):
            if self._working_directory and os.path.samestat(self._working_directory, os.stat(os.curdir)):
                return str(self._given)
        return str(self._anchored)

    __str__ = __fspath__
