"""Deploys: the operator rolls compatible versions of the application out and back (T12 and T13)."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random
from typing import Final

from pyraft.service import HostError
from tests.simulators.deployment.cluster import Replica
from tests.simulators.deployment.operator import Site
from tests.simulators.deployment.readiness import expect_one_ready, holds_within
from tests.simulators.deployment.versions import VERSIONS, Orders, service_of

_NOTICE_SECONDS: Final = 10.0
_WRONG_SECONDS: Final = 1.0
"""How long a replica with a corrupted state keeps running after the others have detected it."""


class Deploys:
    """Gives the replicas a random initial application version, and adds `deploy` to the site's faults."""

    def __init__(self, site: Site, random: Random) -> None:
        self._site = site
        self._cluster = site.cluster
        self._checker = site.checker
        self._random = random
        self._version = random.randrange(len(VERSIONS))
        self._cluster.set_service(service_of(VERSIONS[self._version]))
        site.add("deploy", self._deploy_among_faults, 2.0)

    async def call_at_random(self) -> None:
        """Call the command whose replies differ between the versions, until cancelled."""
        while True:
            await asyncio.sleep(self._random.uniform(0.0, 0.4))
            with suppress(HostError):
                with suppress(ValueError):
                    await self._random.choice(self._cluster.all).call(Orders.order, self._random.randrange(2))
                if len({one.node.machine.schema.classes[""] for one in self._cluster.all if one.is_up}) > 1:
                    self._checker.note("order", "calls among mixed versions")

    async def _deploy_among_faults(self) -> None:
        """Roll out another version during faults. If the rollout stalls, the rest get it at their next start."""
        self._change_version()
        for replica in self._cluster.all[::-1]:
            await self._restart(replica)
            if self._site.nemesis.is_over() or self._random.random() < 0.15:
                return

    async def deploy(self) -> None:
        """Roll another version out to a healthy cluster, at a time without faults."""
        self._change_version()
        for replica in self._cluster.all[::-1]:
            await self._restart(replica)
            await expect_one_ready(self._site)

    def _change_version(self) -> None:
        before = self._version
        self._version = self._random.choice([one for one in range(len(VERSIONS)) if one != before])
        state = VERSIONS[self._version]
        point = "versions rolled out" if self._version > before else "versions rolled back"
        self._checker.note(f"deploy {state.__name__}", point)
        self._cluster.set_service(service_of(state))

    async def _restart(self, replica: Replica) -> None:
        if self._random.random() < 0.5:
            with suppress(HostError, TimeoutError):
                async with asyncio.timeout(1.0):
                    await replica.run(replica.node.group.snapshot())
                self._checker.note(f"snapshot of {replica}", "snapshots during deploys")
        await self._site.roll_out([replica])
        await asyncio.sleep(self._random.uniform(0.0, 1.0))

    async def damage_one(self) -> None:
        """Corrupt the state of a dispensable follower, wait for the others to detect it, and then empty its volume.

        The cluster must be healthy.
        """
        followers = [one for one in self._cluster.all if one.node.group.leader != one.id]
        spare = [one for one in followers if self._cluster.listed >= 3 or not one.is_listed]
        if not spare:
            return
        wrong = self._random.choice(spare)
        self._checker.note(f"damage the state of {wrong}")
        self._checker.wrong.add(wrong.id)
        wrong.state(VERSIONS[self._version]).orders += 1

        async def is_noticed() -> bool:
            return all(wrong.id in one.node.group.status().differing for one in self._site.others(wrong))

        if await holds_within(_NOTICE_SECONDS, is_noticed):
            self._checker.note(f"all others differ from {wrong}", "wrong states noticed")
        await asyncio.sleep(_WRONG_SECONDS)
        await expect_one_ready(self._site)
        await self._site.empty([wrong])
