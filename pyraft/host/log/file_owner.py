"""Restores file ownership after root runs a command on a stopped node's directory, so that the node can read it."""

from __future__ import annotations

import logging
import os
import stat
from pathlib import Path

logger = logging.getLogger("pyraft.host")


def first_missing(path: Path) -> Path | None:
    """Return the topmost missing directory of `path`; None if `path` exists."""
    missing = [one for one in (path, *path.parents) if not os.path.exists(one)]
    return missing[-1] if missing else None


def give_to_owner(directory: Path, *, like: Path) -> None:
    """If running as root, chown `directory` and the root-owned files in it to the owner of `like`."""
    if os.geteuid() != 0:
        return
    try:
        owner = like.stat()
        if owner.st_uid == 0:
            return
        for _, _, names, folder in os.fwalk(directory.resolve()):
            for name in (".", *names):
                _give(name, folder, owner)
    except OSError as error:
        logger.warning("%s has root-owned files that only root can read; use chown -R (%s)", directory, error)


def _give(name: str, folder: int, owner: os.stat_result) -> None:
    found = os.stat(name, dir_fd=folder, follow_symlinks=False)
    # Skip files with several hard links: they may be root's own files from elsewhere.
    is_only_here = stat.S_ISDIR(found.st_mode) or found.st_nlink == 1
    if found.st_uid == 0 and is_only_here:
        os.chown(name, owner.st_uid, owner.st_gid, dir_fd=folder, follow_symlinks=False)
