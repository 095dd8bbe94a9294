"""Finds members whose address another member has taken, because a volume was mounted elsewhere.

A displaced member may be lost, or may be moving too, as when two volumes are swapped. So it is kept while any listed
address is vacant, since it may start there. It is removed once all are occupied, or when a new voter replaces it.
"""

from __future__ import annotations

from collections.abc import Collection

from pyraft.host import Host, Members


def displaced_voters(host: Host, members: Members) -> frozenset[int]:
    """Return the current or pending voters that are silent and whose address a connected member uses."""
    return _displaced(host, members) & _wanted_voters(members)


def displaced_for_good(host: Host, members: Members, listed: Collection[str]) -> frozenset[int]:
    """Return the displaced members to remove, because no listed address is vacant for them to move to."""
    if not _occupied(host, members).issuperset(listed):
        return frozenset()
    voters = _wanted_voters(members)
    # Keep unlisted learners: two may be swapping addresses, and a dead learner does not affect the quorum.
    return frozenset(id for id in _displaced(host, members) if id in voters or host.addresses_of(id).address in listed)


def _displaced(host: Host, members: Members) -> frozenset[int]:
    occupied = _occupied(host, members)
    # A member that is heard from but unreachable is alive: it advertises another member's address by mistake.
    heard = {id for id, peer in host.peers().items() if peer.heard}
    silent = _wanted(members) - host.reachable() - heard
    return frozenset(id for id in silent if host.addresses_of(id).address in occupied)


def _occupied(host: Host, members: Members) -> set[str]:
    """Return the addresses of the members that are connected, this one among them."""
    return {host.addresses_of(id).address for id in _wanted(members) & host.reachable()}


def _wanted(members: Members) -> frozenset[int]:
    """Return the members as they will be after the change in flight, if there is one."""
    return members.ids if members.goal is None else members.goal.voters | members.goal.learners


def _wanted_voters(members: Members) -> frozenset[int]:
    return members.voters if members.goal is None else members.goal.voters
