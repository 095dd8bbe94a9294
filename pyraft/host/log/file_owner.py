"""A command that root runs on the directory of a stopped node must leave files that the node's user can read."""

from __future__ import annotations

import logging
import os
import stat
from pathlib import Path

logger = logging.getLogger("pyraft.host")


def first_missing(path: Path) -> Path | None:
    """Return the highest directory that has to be made for `path`; None if `path` exists."""
    missing = [one for one in (path, *path.parents) if not os.path.exists(one)]
    return missing[-1] if missing else None


def give_to_owner(directory: Path, *, like: Path) -> None:
    """As root: give `directory`, and all that root owns in it, to the owner of `like`. Otherwise do nothing."""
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
        logger.warning("%s has files of root, which only root can read; use chown -R (%s)", directory, error)


def _give(name: str, folder: int, owner: os.stat_result) -> None:
    found = os.stat(name, dir_fd=folder, follow_symlinks=False)
    # A file with a second name may be one of root's from elsewhere.
    is_only_here = stat.S_ISDIR(found.st_mode) or found.st_nlink == 1
    if found.st_uid == 0 and is_only_here:
        os.chown(name, owner.st_uid, owner.st_gid, dir_fd=folder, follow_symlinks=False)
