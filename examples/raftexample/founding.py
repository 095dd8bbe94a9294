"""Founding: the first leader of a new store gives it the newest format, if all founders can read that."""

from __future__ import annotations

import asyncio

from pyraft.host import Group, NotServedError, RemovedError

from .store import formats, raise_format


def is_first_leader(group: Group) -> bool:
    """Return whether a node that began with an empty directory, and leads now, has taken no state from another one.
    If it has, the store may be an old one, in which this node is only late.
    """
    events = group.status().events
    return events["leader_started"] == 1 and not events["following_started"] and not events["snapshot_installed"]


async def raise_when_all_can(group: Group, pause: float) -> None:
    """On the first leader: raise the format once all founders have announced the newest; look every `pause` seconds.

    Give up for good when a founder turns out to run an older release, the members change, or this node stops leading
    and so cannot tell any more. The operator decides then: a node that is upgraded must be able to go back.
    """
    term, founders = group.term, group.members.voters
    while True:
        status, versions = group.status(), group.version_status()
        assert versions is not None
        progress = status.core.progress
        if status.term != term or not progress or versions.members.keys() != founders:
            return
        lacking = versions.lacking(formats.NEWEST)
        if not lacking:
            break
        if any(versions.members[id] or progress[id].match for id in lacking):  # announcements come before messages
            return
        await asyncio.sleep(pause)
    try:
        await group.propose(raise_format(formats.NEWEST))
    except (NotServedError, RemovedError):
        return  # the store works at its present format, too
