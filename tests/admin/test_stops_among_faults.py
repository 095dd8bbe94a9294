"""Among random faults, a check that passes or a removal that is accepted must leave a group that serves.

Each test has seeds that are allowed, and seeds that would end the service if the probe did not refuse them.
"""

import asyncio
from random import Random

import pytest
from virtual_cluster import simulate
from virtual_operator import admin_of, awake, serves, troubled

from pyraft.host import ChangeRefusedError, NotServedError

pytestmark = pytest.mark.slow


def test_group_serves_after_the_stop_that_a_check_allowed():
    served = []

    async def scenario(seed):
        random = Random(f"check {seed}")
        cluster, faults = await troubled(random)
        asked = random.choice(awake(cluster))
        if not (await admin_of(cluster.hosts, [asked]).status(probe=True)).problems:
            await cluster.crash(random.choice(awake(cluster)))
            assert await serves(cluster), (seed, faults)
            served.append(seed)

    for seed in (1, 2, 5, 6, 8, 18):
        simulate(scenario(seed))
    assert served, "no check has passed"


def test_group_serves_after_a_removal_that_was_accepted():
    served = []

    async def scenario(seed):
        random = Random(f"removal {seed}")
        cluster, faults = await troubled(random)
        group = cluster.nodes[random.choice(awake(cluster))].group
        try:
            await group.change(remove=[random.choice(sorted(cluster.urls))], wait=False)
        except (ChangeRefusedError, NotServedError):
            return
        await asyncio.sleep(15)
        assert await serves(cluster), (seed, faults)
        served.append(seed)

    for seed in (0, 1, 2, 143, 147):
        simulate(scenario(seed))
    assert served, "no removal was accepted"
