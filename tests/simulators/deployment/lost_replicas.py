"""Checks, while there are no faults, that a recovered replica stops the replicas that it has replaced (T15)."""

from __future__ import annotations

from typing import Final

from tests.simulators.deployment import admin
from tests.simulators.deployment.cluster import Replica
from tests.simulators.deployment.health_check import do_all_serve
from tests.simulators.deployment.operator import Site
from tests.simulators.deployment.readiness import holds_within
from tests.simulators.deployment.workload import Load

_NOTICE_SECONDS: Final = 15.0


async def expect_lost_ones_stopped(site: Site, load: Load) -> None:
    """Check that the lost replicas which can reach a recovered one stop, and stay so after a restart without it."""
    for recovered in site.cluster.all:
        if lost := [one for one in site.cluster.all if _was_replaced(site, one, recovered)]:
            await _inspect(site, load, recovered, lost)
            return


def _was_replaced(site: Site, old: Replica, recovered: Replica) -> bool:
    """Return True if `old` looks for its member `recovered` where that runs, and no copy of that member runs."""
    return (
        site.checker.recovered_from.get((recovered.cluster_id, recovered.id)) == old.cluster_id
        and {old.id, recovered.id} <= old.node.group.members.ids
        and old.node.host.addresses_of(recovered.id).address == recovered.settings.advertise
        and not any(one.id == recovered.id for one in site.others(recovered))
    )


async def _inspect(site: Site, load: Load, recovered: Replica, lost: list[Replica]) -> None:
    async def are_stopped() -> bool:
        reasons = [await admin.probe(one) for one in lost if _was_replaced(site, one, recovered)]
        return all("pyraft readmit" in reason for reason in reasons)

    if not await holds_within(_NOTICE_SECONDS, are_stopped):
        site.checker.report("T15", f"{recovered} was recovered without {lost}, which do not all say so")
    lost = [one for one in lost if _was_replaced(site, one, recovered)]  # The old cluster may have removed some.
    if not lost:
        return
    site.checker.note(f"{recovered} has stopped {lost}", "lost replicas stopped")
    async with site.stopped([recovered]):
        async with site.stopped(lost):
            pass
        if await do_all_serve(load, lost[:1]):
            site.checker.report("T15", f"{lost[0]} has forgotten the recovery of {recovered} at a restart")
