"""What the table of nodes stores about recoveries: what this node has replaced, and who has replaced this node.

A recovery begins a new history. A node that has heard of it takes no part in the old one, in the groups of which the
recovered node is a member there. Other groups go on, and so does a group that has removed that node.

The table is a JSON object. Each of these keys has a sorted array, and is absent if empty; 0.18 drops the last three:

    dropped      the ids of the nodes that `recover --group` has removed from any group in this directory
    left         the ids of the clusters that this node has left by a recovery of all groups
    superseded   [group, former founding id] for each group that it has recovered by name
    marks        [node, group] for each recovery without it that it has heard of; group 0 means all
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable, Iterator
from typing import Final

ALL_GROUPS: Final = 0
"""In place of a group's number, after a recovery of all groups."""
RECOVERY_NOTE: Final = 24
"""The kind of the note that says that its sender has recovered a group."""
HISTORY: Final = struct.Struct(">QI")
"""The data of that note: the group's number, and the founding id of the history that was replaced."""


class Superseded:
    """What recoveries of this node's directory have replaced."""

    def __init__(self, clusters: Iterable[str] = (), histories: Iterable[tuple[int, int]] = ()) -> None:
        self.clusters = set(clusters)
        """The ids of the clusters that this node has left by a recovery of all its groups."""
        self.histories = set(histories)
        """The number and the former founding id of each group that was recovered by name."""

    def notes(self) -> list[tuple[int, bytes]]:
        """Return the notes that begin each connection, so that a lost node hears before its first election."""
        return [(RECOVERY_NOTE, HISTORY.pack(*history)) for history in sorted(self.histories)]


class Marks:
    """The nodes that were recovered without this one. Iterating gives each with a group's number, or ALL_GROUPS."""

    def __init__(self) -> None:
        self._by_group: dict[int, set[int]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_group)

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return iter(sorted((id, group) for group, ids in self._by_group.items() for id in ids))

    def of(self, group: int) -> frozenset[int]:
        """Return the nodes that have recovered `group` by name, or all their groups for ALL_GROUPS."""
        return frozenset(self._by_group.get(group, ()))

    def stopping(self, group: int, members: Collection[int] | None) -> int:
        """Return a node whose recovery stops this one in `group`; 0 if none. With unknown `members`, any one may."""
        ids = self.of(group) | self.of(ALL_GROUPS)
        return min(ids if members is None else ids.intersection(members), default=0)

    def add(self, id: int, group: int) -> None:
        """Record that node `id` has recovered `group`."""
        self._by_group.setdefault(group, set()).add(id)

    def discard(self, id: int, group: int) -> None:
        """Forget that node `id` has recovered `group`."""
        if others := self.of(group) - {id}:
            self._by_group[group] = set(others)
        else:
            self._by_group.pop(group, None)


def explain_mark(node: int, recovered: int) -> str:
    """Return why `node` is stopped by the recovery of the node `recovered`, and both ways out."""
    return (
        f"node {node} neither votes nor serves in the groups that node {recovered} has recovered without it. Add a "
        "new node to them in its place, and keep this directory until you have seen that no write is missing. To go "
        f"back to its data instead, stop node {recovered} and the members added since for good, which loses their "
        "writes; then stop the old nodes, run `pyraft readmit` on their directories, and start them"
    )
