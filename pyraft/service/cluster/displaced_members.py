"""Finds members whose address another member has taken, because a volume was mounted elsewhere.

A displaced member may be lost, or on the move too, as when two volumes are swapped. So it stays while a listed address
is vacant, where it may be about to start. It is removed once none is, or when a new voter takes its place.
"""

from __future__ import annotations

from collections.abc import Collection

from pyraft.host import Host, Members


def displaced_voters(host: Host, members: Members) -> frozenset[int]:
    """Return the present or future voters that are silent, and at whose address another member is connected."""
    return _displaced(host, members) & _wanted_voters(members)


def displaced_for_good(host: Host, members: Members, listed: Collection[str]) -> frozenset[int]:
    """Return the displaced members for which no listed address is left."""
    if not _occupied(host, members).issuperset(listed):
        return frozenset()
    voters = _wanted_voters(members)
    # Two learners beyond the list may be swapping their addresses, and a dead one costs no quorum.
    return frozenset(id for id in _displaced(host, members) if id in voters or host.addresses_of(id).address in listed)


def _displaced(host: Host, members: Members) -> frozenset[int]:
    occupied = _occupied(host, members)
    # One that is heard runs, though it cannot be reached: it advertises the address of another by mistake.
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
