"""Keeps a node with an application's own log store from ignoring the built-in log in its data directory."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from pyraft.disk.directory import DataDirectoryError, DirectoryLockedError, exists, has_log
from pyraft.disk.interface import LogStore

_WAY_OUT: Final = (
    "If this node has never run since the restore, call `Host.open` without `store`, as for any directory with a "
    "built-in log. Otherwise, pass the store with which it has run"
)
_WAY_OUT_WITH_GROUPS: Final = (
    "To serve the data of the built-in log, call `Host.open` without `store`. To go on with the data of your store "
    "instead, move {} and raft.mark out of the directory"
)


def refuse_ignored_log(directory: Path, store: LogStore) -> None:
    """Raise DataDirectoryError if the application's `store` would hide the groups of a built-in log in `directory`.

    With an empty store, the node would begin those groups anew. A store with groups passes unless the built-in log
    belongs to another cluster, as it does after a restore. The log is read without a thread: it is tiny unless it has
    groups, and then the node rarely starts.
    """
    # Only the mark tells a built-in log from a file of the same name that belongs to `store`.
    if not (exists(directory / "raft.mark") and has_log(directory)):
        return
    from pyraft.host.log.offline import place_of, reading

    problem = f"has a built-in log, as a restore writes it, but the node was given the empty store {store.place}"
    try:
        with reading(directory) as view:
            has_groups, cluster_id = bool(view.contents.groups), view.contents.identity.cluster_id
    except DirectoryLockedError as error:
        if error.is_own_process:  # `store` is that very log, or wraps it.
            return
        raise
    except (DataDirectoryError, ValueError) as error:  # The log is damaged, or its backend is not installed.
        if store.groups:
            return
        raise DataDirectoryError(directory, problem, _WAY_OUT) from error
    if has_groups and not store.groups:
        raise DataDirectoryError(directory, problem, _WAY_OUT)
    if has_groups and cluster_id not in ("", store.identity.cluster_id):
        problem = f"has a built-in log, as a restore writes it, but the store {store.place} belongs to another cluster"
        raise DataDirectoryError(directory, problem, _WAY_OUT_WITH_GROUPS.format(place_of(directory).name))
