"""Checks which node a data directory belongs to. The stored identity takes precedence over the options."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from pyraft.disk.directory import DataDirectoryError
from pyraft.disk.identity import Identity, drawn_id
from pyraft.disk.transaction import Contents


def check_owner(path: Path, contents: Contents, asked: Identity) -> None:
    """Raise DataDirectoryError unless a node with the identity `asked` may start on the log at `path`."""
    found = contents.identity
    if asked.node == drawn_id(asked.directory):  # no id was configured, so adopt the stored one
        asked = replace(asked, node=found.node)
    if (found.cluster, found.node) != (asked.cluster, asked.node):
        raise DataDirectoryError(
            path,
            f"belongs to node {found.node} of cluster {found.cluster!r}, not to node {asked.node} of cluster "
            f"{asked.cluster!r}",
            "Start that node with it, or choose another directory for this one",
        )
    if contents.groups and not found.cluster_id and asked.cluster_id:
        raise DataDirectoryError(
            path,
            "belongs to a node that waits to be admitted to a cluster, but founders were given now",
            "Start the node as a joiner, or delete the directory to bootstrap a cluster",
        )


def started(contents: Contents, asked: Identity | None) -> Identity:
    """Return the identity for a starting process; for an offline open (`asked` is None), return the stored one."""
    identity = contents.identity
    if asked is None:
        return identity
    identity = replace(identity, incarnation=identity.incarnation + 1)
    if asked.cluster_id and not contents.groups:
        identity = replace(identity, cluster_id=asked.cluster_id)  # safe: no group depends on the old cluster id
    return identity
