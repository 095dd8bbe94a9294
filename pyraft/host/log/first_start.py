"""A directory that was made for a node without a choice of its log takes the kind that its first start asks for.

`restore` and the conversions have to write some kind, and cannot know the options of the program that will start. They
leave the file `raft.any-kind`, which goes once a node has opened the log. Should a power failure bring it back, a later
start may convert the log where it would have refused it; that loses nothing.
"""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from pathlib import Path

from pyraft.host.log.directory import ANY_KIND, kind_of, sync_directory
from pyraft.host.log.migration import migrate, remove_leftovers

logger = logging.getLogger("pyraft.host")


def leave_kind_open(directory: Path) -> None:
    """Let the first start choose the kind of log. Raises OSError."""
    (directory / ANY_KIND).touch(0o600)
    sync_directory(directory)


def take_kind(directory: Path, asked: str) -> None:
    """Convert the log to the kind that is `asked` for, if the choice is still open. After a crash, call it again.
    Raises as `migrate`.
    """
    if not (os.path.exists(directory / ANY_KIND) and (directory / "raft.mark").exists()):
        return  # without the mark, a restore has not ended
    remove_leftovers(directory)
    if asked and asked != (found := kind_of(directory)):
        logger.info("%s is new, and its log is converted from %s to %s", directory, found, asked)
        migrate(directory, found, asked)


def keep_kind(directory: Path) -> None:
    """End the choice: a node has opened the log."""
    with suppress(OSError):  # usually there is no such file, and one that stays does no harm
        (directory / ANY_KIND).unlink()
