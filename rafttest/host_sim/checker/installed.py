"""Checks that installing a snapshot leaves a node as if it had applied the log up to the snapshot's index.

That covers more than the state machine: a node also learns the membership from the log, and passes it on to its
listener and its connections.
"""

from __future__ import annotations

from pyraft.disk.identity import group_number
from pyraft.host import Group, Host, Members
from pyraft.host.snapshots.saved import owner_of
from rafttest.host_sim.checker.history import History


class MembersHistory:
    """The membership versions of one group, as its nodes have applied them."""

    def __init__(self) -> None:
        self._versions: dict[int, tuple[int, Members]] = {}
        """For each membership version: the lowest log index at which a node had it, and its members."""

    def note(self, index: int, members: Members) -> None:
        """Record that a node has `members` at log `index`. The first report of a version defines that version."""
        first_index, known = self._versions.get(members.version, (index, members))
        self._versions[members.version] = (min(first_index, index), known)

    def find_difference(self, index: int, members: Members) -> str:
        """Describe why `members` cannot be the membership at log `index`, or return "" if it can."""
        for version, (first_index, known) in self._versions.items():
            if version == members.version and known != members:
                return f"it has {members}, and another node had {known}"
            if version > members.version and first_index <= index:
                return f"it has version {members.version} of the members, and {version} began by index {first_index}"
        return ""


def find_wrong_state(index: int, place: int, history: History) -> str:
    """Describe the mismatch if `place` is not the number of requests up to log `index`. Otherwise return ""."""
    expected = sum(one.index <= index for one in history.applied)
    return "" if place == expected else f"its state machine has {place} requests, and the log has {expected}"


def find_wrong_owner(saved: bytes, directory: int, group: str) -> str:
    """Describe the mismatch if a durable state's owner is not this data directory and group. Otherwise return ""."""
    owner, expected = owner_of(saved), f"{directory:x}/{group_number(group):x}"
    return "" if owner == expected else f"its state has the owner {owner!r}, not {expected!r}"


def find_unnoticed_members(host: Host, group: Group, heard: Members) -> str:
    """Describe a part of the node that has missed the group's current membership, or return "" if none has.

    `heard` is the membership last reported to the listener.
    """
    members = group.members
    if heard != members:
        return f"its listener has last heard of {heard}, and the group has {members}"
    if host.node in members.removed:
        return "" if group.is_removed else "it was removed, and goes on serving"
    if missing := members.ids - host.peers().keys() - {host.node}:
        return f"the members {sorted(missing)} are not among its peers"
    return ""
