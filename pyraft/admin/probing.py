"""Asks `Group.probe` for its verdict on many groups at the cost of a few probes."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Hashable, Iterable
from math import ceil, inf

from pyraft.admin.directory import in_turns
from pyraft.admin.problems import peer_problems
from pyraft.host import Group, NotServedError


async def probe_groups(
    groups: Iterable[Group], *, without: Collection[int] = (), seconds: float = inf
) -> dict[str, list[str]]:
    """Run `Group.probe` for many groups of one host. Groups that use the same disks and links share a probe.

    Args:
        groups: The groups to test.
        without: As in `Group.probe`.
        seconds: About how long to wait for the proofs, if that is less than a group's `request_seconds`.

    Returns:
        The faults of each group that has some, by the group's name.

    Example:
        ```python
        faults = await probe_groups(host.groups.values(), without=[host.node])
        ```
    """
    clock = asyncio.get_running_loop().time
    end = clock() + seconds
    found: dict[str, list[str]] = {}

    async def probe(groups: Iterable[Group]) -> None:
        alike: defaultdict[Hashable, list[Group]] = defaultdict(list)
        async for group in in_turns(groups):
            alike[_situation(group)].append(group)
        await asyncio.gather(*(probe_first(*same) for same in alike.values()))

    async def probe_first(first: Group, *others: Group) -> None:
        longest = first.options.request_seconds
        left = max(1, ceil(min(longest, end - clock())))
        try:
            faults = await first.probe(without=without, seconds=min(longest, left))
        except NotServedError as error:
            found[first.name], faults = [error.reason], []
        if faults:
            found.update({group.name: faults for group in (first, *others)})
            return
        # A voter may have caught up in the first group alone.
        proved = None if first.closed else _situation(first)
        unproved.extend([group async for group in in_turns(others) if _situation(group) != proved])

    unproved = list(groups)
    while unproved:
        waiting, unproved = unproved, []
        await probe(waiting)
    return dict(sorted(found.items()))


def _situation(group: Group) -> Hashable:
    """Return all that the verdict on a group depends on, besides the disks, links and drains of its voters."""
    members = group.members
    unhealthy = frozenset(id for id in members.voters if any(one.bars_serving for one in peer_problems(group, id)))
    return members.voters, members.is_joint, group.leader, unhealthy
