"""Installed snapshots: a node that has installed one must be as if it had applied the log up to there.

That covers more than the state machine. A node also learns from the log who the members are, and tells its listener
and its connections.
"""

from __future__ import annotations

from pyraft.host import Group, Host, Members
from pyraft.host.identity import group_number
from pyraft.host.snapshots.saved import owner_of
from rafttest.host_sim.checker.history import History


class MembersHistory:
    """The members of one group, as its nodes have applied them."""

    def __init__(self) -> None:
        self._versions: dict[int, tuple[int, Members]] = {}
        """By version: the lowest index at which a node had them, and the members."""

    def note(self, index: int, members: Members) -> None:
        """A node has `members` at `index`. The first node that has a version defines it."""
        first_index, known = self._versions.get(members.version, (index, members))
        self._versions[members.version] = (min(first_index, index), known)

    def find_difference(self, index: int, members: Members) -> str:
        """Return why `members` cannot be those at `index`; empty if they can."""
        for version, (first_index, known) in self._versions.items():
            if version == members.version and known != members:
                return f"it has {members}, and another node had {known}"
            if version > members.version and first_index <= index:
                return f"it has version {members.version} of the members, and {version} began by index {first_index}"
        return ""


def find_wrong_state(index: int, place: int, history: History) -> str:
    """Return why a state machine with `place` requests is not that of `index`; empty if it is."""
    expected = sum(one.index <= index for one in history.applied)
    return "" if place == expected else f"its state machine has {place} requests, and the log has {expected}"


def find_wrong_owner(saved: bytes, directory: int, group: str) -> str:
    """Return why a durable state does not name this data directory and group as its owner; empty if it does."""
    owner, expected = owner_of(saved), f"{directory:x}/{group_number(group):x}"
    return "" if owner == expected else f"its state has the owner {owner!r}, not {expected!r}"


def find_unnoticed_members(host: Host, group: Group, heard: Members) -> str:
    """Return which part of a node does not know the group's members; empty if all do. `heard`: by the listener."""
    members = group.members
    if heard != members:
        return f"its listener has last heard of {heard}, and the group has {members}"
    if host.node in members.removed:
        return "" if group.is_removed else "it was removed, and goes on serving"
    if missing := members.ids - host.peers().keys() - {host.node}:
        return f"the members {sorted(missing)} are not among its peers"
    return ""
