"""Disks: small volumes, which other files fill from time to time (T14).

Only the free space that a volume reports changes. No write fails, so whatever is refused is refused by a guard.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Final

from tests.simulators.deployment import admin
from tests.simulators.deployment.cluster import Replica
from tests.simulators.deployment.health_check import do_all_serve
from tests.simulators.deployment.operator import Site
from tests.simulators.deployment.readiness import holds_within
from tests.simulators.deployment.repair import explain
from tests.simulators.deployment.workload import Load

_AMPLE_BYTES: Final = (100 << 20, 250 << 20)
"""Normal amounts of free space: thousands of times the size of the state."""
_LOW_BYTES: Final = (0, 2000, 10 << 20)
_NOTICE_SECONDS: Final = 15.0


class Disks:
    """Makes all volumes small, and adds `small-disk` to the site's faults."""

    def __init__(self, site: Site, random: Random) -> None:
        self._site = site
        self._cluster = site.cluster
        self._random = random
        self._ample = random.choice(_AMPLE_BYTES)
        self._low: dict[Replica, int] = {}
        site.nemesis.before_start = self._set_free_space
        site.nemesis.add("small-disk", self._fill_for_a_while, 2.5)

    def _set_free_space(self, replica: Replica) -> None:
        replica.volume.files.free_bytes = self._low.get(replica, self._ample)

    @contextmanager
    def _filled(self) -> Iterator[list[Replica]]:
        """Make disk space low on one replica or on all of them during the block, and yield those replicas."""
        replicas = self._random.sample(self._cluster.all, self._random.choice((1, len(self._cluster))))
        for replica in replicas:
            self._low[replica] = self._random.choice(_LOW_BYTES)
            self._set_free_space(replica)
            self._site.checker.note(f"{replica} has {self._low[replica]} bytes free", "volumes filled")
        yield replicas
        self._low.clear()
        for replica in replicas:
            self._set_free_space(replica)
        self._site.checker.note("all volumes have space again")

    async def _fill_for_a_while(self) -> None:
        with self._filled():
            await asyncio.sleep(self._random.uniform(0.5, 5.0))

    async def inspect(self, load: Load) -> None:
        """Check that low disk space fails `status --check` but stops no replica from serving (T14).

        The cluster must be healthy and free of faults.
        """
        with self._filled() as low:
            if failure := await self._find_failure(load, low):
                await explain(self._site)
                self._site.checker.report("T14", f"space is low on {low}, and {failure}")
            else:
                self._site.checker.note("the check is red, and all serve", "checks red for low space")

    async def _find_failure(self, load: Load, low: list[Replica]) -> str:
        cluster = self._cluster

        async def is_reported() -> bool:
            reporting = {one for one in cluster.all if "low_space" in await admin.problem_codes(one)}
            return reporting == set(low)

        if not await holds_within(_NOTICE_SECONDS, is_reported):
            return "these are not the replicas that report it"
        if not await admin.check(cluster, self._random.choice(cluster.all)):
            return "the check passes"
        if not await do_all_serve(load, cluster.all):
            return "not all replicas serve"
        if not await holds_within(_NOTICE_SECONDS, lambda: admin.are_ready(cluster.all)):
            return "not all replicas are ready"
        return ""
