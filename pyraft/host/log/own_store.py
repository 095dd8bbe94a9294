"""Keeps a node with an application's own log store from ignoring the built-in log in its data directory."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from pyraft.disk.directory import DataDirectoryError, DirectoryLockedError, exists, has_log
from pyraft.disk.interface import LogStore
from pyraft.host.log.offline import reading

_WAY_OUT: Final = (
    "If this node has never run since the restore, call `Host.open` without `store`, as for any directory with a "
    "built-in log. Otherwise, pass the store with which it has run"
)


def refuse_ignored_log(directory: Path, store: LogStore) -> None:
    """Raise DataDirectoryError if the application's `store` is empty, and `directory` has groups in a built-in log.

    The node would begin those groups anew. A store with groups passes, because it holds acknowledged writes itself.
    Reading the log needs no thread: it is tiny unless it has groups, and then the node does not start.
    """
    # Only the mark tells a built-in log from a file of the same name that belongs to `store`.
    if store.groups or not (exists(directory / "raft.mark") and has_log(directory)):
        return
    problem = f"has a built-in log, as a restore writes it, but the node was given the empty store {store.place}"
    try:
        with reading(directory) as view:
            has_groups = bool(view.contents.groups)
    except DirectoryLockedError as error:
        if error.is_own_process:  # `store` is that very log, or wraps it.
            return
        raise
    except (DataDirectoryError, ValueError) as error:  # The log is damaged, or its backend is not installed.
        raise DataDirectoryError(directory, problem, _WAY_OUT) from error
    if has_groups:
        raise DataDirectoryError(directory, problem, _WAY_OUT)
