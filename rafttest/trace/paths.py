"""Finds the trace files under the paths given on the command line."""

from __future__ import annotations

import glob
import os
import sys
from collections.abc import Iterable, Iterator


class UsageError(Exception):
    """The command line is wrong."""


def expand_wildcards(paths: Iterable[str]) -> list[str]:
    """Expand `*` and `?`, which the shells of Windows leave to the program.

    A path that matches nothing stays as it is. Brackets stand for themselves.
    """
    if sys.platform != "win32":
        return list(paths)
    expanded: list[str] = []
    for path in paths:
        matches = sorted(glob.glob(path.replace("[", "[[]")))
        expanded += matches or [path]
    return expanded


def trace_files(path: str) -> list[str]:
    """Return `path` if it is a file, or else the files under it, sorted by name. Raises UsageError if there are
    none.
    """
    if os.path.isfile(path):
        return [path]
    if not os.path.isdir(path):
        raise UsageError(f"{path}: there is no such file or folder")
    files = list(files_below(path))
    if not files:
        raise UsageError(f"{path}: there is no trace in this folder")
    return files


def files_below(folder: str) -> Iterator[str]:
    """Yield the files under `folder` recursively, skipping hidden files, editor backups, Markdown documentation,
    Python's and Windows Explorer's files, and the pages and screenshots that `view` writes.
    """
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name):
        name = entry.name
        if name.startswith((".", "#")) or name.endswith(("~", ".md", ".html", ".png")):
            continue
        if name == "__pycache__" or (name.endswith((".py", ".pyc")) and entry.is_file()):
            continue
        if entry.is_dir(follow_symlinks=False):
            yield from files_below(entry.path)
        elif entry.is_file() and name.lower() not in ("desktop.ini", "thumbs.db"):
            yield entry.path
