"""What followers do when the process of their leader has ended."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from virtual_hosts import Hosts, play

from pyraft import Role
from pyraft.host import GroupOptions


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_leader_whose_process_has_ended_is_replaced_before_the_timeout(is_restarted):
    async def scenario(hosts: Hosts):
        await hosts.start_all("main")
        await hosts.lead(3)
        await asyncio.sleep(0.5)
        term = hosts.group(1).term
        hosts.kill(3)
        if is_restarted:
            await hosts.start(3)
        await hosts.until(lambda: hosts.group(1).leader in (1, 2), seconds=0.7)
        await asyncio.sleep(3)
        assert hosts.group(1).term == term + 1

    play(scenario)


@pytest.mark.parametrize("behind", [1, 2])
def test_survivors_of_a_killed_leader_campaign_in_turn_until_the_up_to_date_one_wins(behind):
    def is_campaigning(group):
        return group.status().core.soft_state.role is Role.StatePreCandidate

    async def scenario(hosts: Hosts):
        await hosts.start_all("main")
        await hosts.lead(3)
        await asyncio.sleep(0.5)
        hosts.network.cut.add((3, behind))
        await hosts.propose(3)
        hosts.kill(3)
        survivors = [hosts.group(1), hosts.group(2)]
        async with asyncio.timeout(0.9):  # less than the election timeout
            hosts.network.cut = {(1, 2), (2, 1)}  # nobody can win yet, so the turn has to pass on
            await hosts.until(lambda: any(map(is_campaigning, survivors)))
            await asyncio.sleep(0.15)
            assert sum(map(is_campaigning, survivors)) == 1
            await hosts.until(lambda: all(map(is_campaigning, survivors)))
            hosts.network.heal()
            await hosts.until(lambda: hosts.group(behind).leader == 3 - behind)

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("idle_seconds", [0.52, 3.07])
def test_the_groups_of_a_dead_node_spread_over_the_survivors(idle_seconds):
    async def scenario(hosts: Hosts):
        names = [f"g{number}" for number in range(30)]
        for id in hosts.founders:
            await hosts.start(id, *names)
            await asyncio.sleep(0.04)  # they do not tick at the same moment
        await asyncio.gather(*(hosts.lead(3, name) for name in names))
        await asyncio.sleep(idle_seconds)
        hosts.kill(3)
        await asyncio.sleep(0.9)
        led = Counter(hosts.group(1, name).leader for name in names)
        assert led.keys() == {1, 2}
        assert max(led.values()) <= 0.65 * len(names)

    play(scenario)


@pytest.mark.parametrize("lease_reads", [False, True])
def test_followers_with_a_lease_promise_do_not_replace_a_dead_leader_early(lease_reads):
    async def scenario(hosts: Hosts):
        await hosts.start_all("main", options=GroupOptions(promise_lease=True, lease_reads=lease_reads))
        await hosts.lead(3)
        hosts.kill(3)
        await asyncio.sleep(0.8)
        assert hosts.group(1).leader == hosts.group(2).leader == 3
        assert await hosts.serves(1)

    play(scenario)
