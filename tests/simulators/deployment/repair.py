"""Repair: the operator returns the cluster to health at the end of a run, as the manual and the replicas advise (T5).

An operator who has followed the manual only empties refused volumes, and removes replicas that were shut down. An
operator who has made mistakes also corrects the list of initial members, chooses one cluster, readmits it if
the other was recovered from it, and restores its quorum.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final

from tests.simulators.deployment import admin
from tests.simulators.deployment.checker import has_quorum
from tests.simulators.deployment.cluster import Replica
from tests.simulators.deployment.invariants import Exemption
from tests.simulators.deployment.operator import Site
from tests.simulators.deployment.options import TICK_SECONDS

_READY_SECONDS: Final = 15.0
_REFUSED_SECONDS: Final = 50.0
"""The readiness timeout while a removed node's volume is mounted.

A node without a log learns of its removal only after 30 s.
"""
_GRACE_SECONDS: Final = 3.0
"""How long the operator waits before taking a step that the replicas have not asked for."""
_MAX_STEPS: Final = 30


class Repair:
    """Takes an operator's repair steps, one at a time, until the cluster is healthy."""

    def __init__(self, site: Site, is_careless: bool) -> None:
        self._site = site
        self._cluster = site.cluster
        self._checker = site.checker
        self._is_careless = is_careless
        self._kept = ""
        """The ID of the cluster that the operator has chosen to keep, or empty if there is none."""

    async def run(self) -> bool:
        """Repair the cluster, and return True once it is healthy. If that fails, report a T5 violation."""
        if self._is_careless:
            await self._correct_lists()
        for _ in range(_MAX_STEPS):
            clock = asyncio.get_running_loop().time
            start, seconds = clock(), _READY_SECONDS
            while clock() < start + seconds:
                self._choose_cluster()
                if await self._is_healthy():
                    return True
                if await self._take_step(is_patient=clock() < start + _GRACE_SECONDS):
                    break
                if any(one.id in self._cluster.members(self._kept).removed for one in self._cluster.all):
                    seconds = _REFUSED_SECONDS
                await asyncio.sleep(3 * TICK_SECONDS)
            else:
                break
        await explain(self._site)
        self._checker.report("T5", "after the operator's last step, the replicas do not get ready in their roles")
        return False

    async def _correct_lists(self) -> None:
        cluster = self._cluster
        cluster.set_list(cluster.listed)
        await self._site.roll_out([one for one in cluster.all if one.node.settings.listed != one.settings.listed])
        while len(cluster) < cluster.listed:
            await self._site.scale_up()

    def _choose_cluster(self) -> None:
        """Choose the cluster that has the most volumes with data. Keep that choice while it has any such volume."""
        counts = Counter(one.cluster_id for one in self._cluster.all if one.node.group.members.ids)
        if self._kept not in counts:
            self._kept = max(counts, key=counts.__getitem__, default="")

    async def _is_healthy(self) -> bool:
        cluster, members = self._cluster, self._cluster.members(self._kept)
        has_roles = members.voters == {one.id for one in cluster.all if one.is_listed} and members.goal is None
        if not has_roles or members.ids != {one.id for one in cluster.all} or self._kept in self._checker.with_old_copy:
            return False
        return await admin.are_ready(cluster.all) and not await admin.check(cluster, cluster.all[0])

    async def _take_step(self, is_patient: bool) -> bool:
        """Take the next repair step, and return True if there was one. With `is_patient`, take only urgent steps."""
        if self._kept in self._checker.with_old_copy:
            return await self._recover()
        if await self._go_back() or await self._empty_refused():
            return True
        if is_patient:
            return False
        if not self._is_careless:
            return await self._remove_members()
        if await self._site.empty([one for one in self._cluster.all if one.cluster_id not in ("", self._kept)]):
            return True
        if not self._kept:
            return False
        if not has_quorum(self._cluster, self._kept):
            self._checker.note(f"no quorum of {self._cluster.members(self._kept)}", "quorums lost")
            return await self._bring_volumes_back() or await self._recover()
        return await self._remove_members()

    # -- the steps

    async def _go_back(self) -> bool:
        """Readmit the chosen cluster's replicas, if a needless recovery has stopped any."""
        if not self._is_careless:
            return False
        if not any(["has recovered without it" in await admin.probe(one) for one in self._survivors()]):
            return False
        async with self._site.stopped(self._cluster.all):
            self._site.go_back(self._kept)
        return True

    async def _empty_refused(self) -> bool:
        """Empty the volumes that the cluster refuses, unless that would leave no volume with data."""
        refused = await self._site.find_refused(self._cluster.all)
        if refused and not any(one not in refused for one in self._survivors()):
            return self._is_careless and await self._recover()
        return await self._site.empty(refused)

    async def _remove_members(self) -> bool:
        """Remove a member that has no replica or, after mistakes, is an unlisted voter.

        `status --check` must report the member, unless a membership change is pending.
        """
        cluster, members = self._cluster, self._cluster.members(self._kept)
        asked = self._site.random.choice(self._survivors() or cluster.all)
        problems = " ".join(await admin.check(cluster, asked))
        replicas = {one.id: one for one in cluster.all}
        addresses = {one.settings.advertise for one in cluster.all}
        goal = members.goal
        for id in sorted(members.ids if goal is None else members.ids | goal.voters | goal.learners):
            address = asked.node.host.addresses_of(id).address
            # Unless there were mistakes, a member whose address has a new replica is replaced automatically.
            is_absent = id not in replicas and (self._is_careless or address not in addresses)
            is_unlisted = self._is_careless and id in members.voters and id in replicas and not replicas[id].is_listed
            is_named = str(id) in problems or address in problems or goal is not None
            if (is_absent or is_unlisted) and is_named and await self._site.remove(id, asked):
                if is_absent:
                    self._checker.exempt(Exemption.ABSENT_REPLICA, f"node {id}")
                return True
        return False

    async def _bring_volumes_back(self) -> bool:
        """Remount a missing voter's volume from `shelf` on the replica that had it, in place of a non-voter's
        volume.
        """
        site, cluster = self._site, self._cluster
        voters = cluster.members(self._kept).voters
        wanted = voters - {one.id for one in cluster.all}
        for replica in cluster.all:
            for volume in reversed(site.shelf.get(replica.number, [])):
                if replica.id not in voters and volume.node in wanted and volume.identity.cluster_id == self._kept:
                    async with site.stopped([replica]):
                        site.exchange(replica, volume)
                    return True
        return False

    async def _recover(self) -> bool:
        site, cluster = self._site, self._cluster
        survivors = {one.id: one for one in self._survivors()}
        async with site.stopped(cluster.all):
            site.recover_cluster([*survivors.values()])
        return True

    def _survivors(self) -> list[Replica]:
        return [one for one in self._cluster.all if one.cluster_id == self._kept and one.node.group.members.ids]


async def explain(site: Site) -> None:
    """Add each replica's membership, probe result and `status --check` result to the trace."""
    for replica in site.cluster.all:
        members = replica.node.group.members if replica.is_up else None
        site.checker.note(f"{replica} of cluster {replica.cluster_id} has {members}")
        site.checker.note(f"its probe says: {await admin.probe(replica)}")
        site.checker.note(f"its check says: {await admin.check(site.cluster, replica)}")
