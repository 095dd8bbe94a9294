"""Checks, while there are no faults, that `status --check` passes only on a healthy cluster (T7, T9 and T10)."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from pyraft.service import HostError
from tests.simulators.deployment import admin
from tests.simulators.deployment.cluster import Replica
from tests.simulators.deployment.operator import Site
from tests.simulators.deployment.options import TICK_SECONDS
from tests.simulators.deployment.workload import Load

_NOTICE_SECONDS: Final = 5.0
"""How long the replicas may take to notice a problem."""
_SERVE_SECONDS: Final = 10.0


async def inspect(site: Site, load: Load) -> bool:
    """Run `status --check` at each replica, and verify its guarantees. Return True if it passes at any replica."""
    cluster = site.cluster
    for _ in range(round(_NOTICE_SECONDS / TICK_SECONDS / 5)):
        green = [one for one in cluster.all if not await admin.check(cluster, one)]
        violations = [found for one in green if (found := await _find_violation(site, one, green))]
        if not violations:
            break
        await asyncio.sleep(5 * TICK_SECONDS)
    else:
        site.checker.report(*violations[0])
    if green:
        await _stop_one(site, load, site.random.choice(green))
    return bool(green)


async def _find_violation(site: Site, asked: Replica, green: list[Replica]) -> tuple[str, str] | None:
    """Return the invariant that the passing check at `asked` violates and a description, or None if there is none."""
    prefix = f"the check is green at {asked}, and"
    for other in green:
        if other.cluster_id != asked.cluster_id and other.settings.advertise in asked.node.settings.listed:
            return "T7", f"{prefix} at the listed {other}, which is of another cluster"
    members = site.cluster.members(asked.cluster_id)
    running = _members_of(site, asked)
    if absent := members.ids - {one.id for one in running}:
        return "T9", f"{prefix} the member {min(absent)} has no replica"
    for member in running:
        if reason := await admin.probe(member):
            return "T9", f"{prefix} {member} is not ready: {reason}"
        for one in site.cluster.all:
            is_listed = one.settings.advertise in member.node.settings.listed
            votes = one in running and one.id in members.voters
            if is_listed and not votes:
                return "T9", f"{prefix} {member} lists {one}, which is not a voter of its cluster"
            if votes and not is_listed:
                return "T9", f"{prefix} {member} does not list the voter {one}"
    return None


def _members_of(site: Site, asked: Replica) -> list[Replica]:
    """Return the replicas that are members of the cluster of `asked`, and are at the address it knows for them."""
    ids, host = site.cluster.members(asked.cluster_id).ids, asked.node.host
    same = [one for one in site.cluster.all if one.cluster_id == asked.cluster_id and one.id in ids]
    return [one for one in same if one is asked or host.addresses_of(one.id).address == one.settings.advertise]


async def _stop_one(site: Site, load: Load, asked: Replica) -> None:
    """Kill a member, and check that the others still serve (T10).

    With fewer than three voters, kill only a learner, because the quorum needs every voter.
    """
    voters, members = site.cluster.members(asked.cluster_id).voters, _members_of(site, asked)
    spare = [one for one in members if len(voters) >= 3 or one.id not in voters]
    if not spare:
        return
    stopped = site.random.choice(spare)
    site.checker.note(f"kill {stopped} as the check passes", "replicas stopped as the check passed")
    async with site.stopped([stopped]):
        if not await do_all_serve(load, [one for one in members if one is not stopped]):
            site.checker.report("T10", f"the check was green at {asked}; without {stopped}, not all others serve")


async def do_all_serve(load: Load, replicas: list[Replica]) -> bool:
    """Return True if each of the replicas serves a write and a read within `_SERVE_SECONDS`."""
    try:
        async with asyncio.timeout(_SERVE_SECONDS):
            await asyncio.gather(*(_until_served(load, one) for one in replicas))
    except TimeoutError:
        return False
    return True


async def _until_served(load: Load, replica: Replica) -> None:
    while True:
        with suppress(HostError):
            await load.write(replica)
            await load.read(replica)
            return
        await asyncio.sleep(TICK_SECONDS)
