"""Restores file ownership after root runs a command on a stopped node's directory, so that the node can read it."""

from __future__ import annotations

import os
from pathlib import Path

from pyraft.user_input import escaped_logger
from pyraft.util import native

logger = escaped_logger("pyraft.host")


def first_missing(path: Path) -> Path | None:
    """Return the topmost missing directory of `path`; None if `path` exists."""
    missing = [one for one in (path, *path.parents) if not os.path.exists(one)]
    return missing[-1] if missing else None


def give_to_owner(directory: Path, *, like: Path) -> None:
    """If running as root, chown `directory` and the root-owned files in it to the owner of `like`."""
    try:
        native.give_to_owner(directory, like)
    except OSError as error:
        logger.warning("%s has root-owned files that only root can read; use chown -R (%s)", directory, error)
