"""Upgrades a newly bootstrapped store to the newest format, if all initial members support that format."""

from __future__ import annotations

import asyncio

from pyraft.host import Group, NotServedError, RemovedError

from .store import formats, raise_format


def is_first_leader(group: Group) -> bool:
    """Return whether this leader, which started with an empty directory, never received state from another node.

    If it did, the store may be an existing one that this node merely joined late.
    """
    events = group.status().events
    return events["leader_started"] == 1 and not events["following_started"] and not events["snapshot_installed"]


async def raise_when_all_can(group: Group, pause: float) -> None:
    """Upgrade the format once all initial members have announced the newest one. Run this on the first leader.

    Check every `pause` seconds. Give up permanently if an initial member runs an older release, the membership changes,
    or this node loses leadership and so can no longer tell. The operator must then decide, because a newer format would
    stop nodes from returning to an older release.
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
        # a member announces its version before it sends messages
        if any(versions.members[id] or progress[id].match for id in lacking):
            return
        await asyncio.sleep(pause)
    try:
        await group.propose(raise_format(formats.NEWEST))
    except (NotServedError, RemovedError):
        return  # the store also works in its current format
