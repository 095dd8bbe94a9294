"""Lease reads among members that promise to withhold their votes for different times."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from virtual_hosts import Hosts, address, play

from pyraft.host import GroupOptions, NotServedError

LONG = GroupOptions(lease_reads=True, election_ticks=30)
SHORTER = {
    "shorter ticks": {"options": LONG, "tick_seconds": 0.02},
    "fewer ticks": {"options": replace(LONG, election_ticks=5)},
    "no promise": {"options": GroupOptions(election_ticks=5)},
}


async def has_lease(hosts: Hosts, id: int) -> bool:
    """Tell whether the leader answers a read sooner than a message could travel."""
    await asyncio.sleep(0.55)
    began = hosts.loop.time()
    await hosts.read(id)
    return hosts.loop.time() - began < 0.001


@pytest.mark.slow
@pytest.mark.parametrize("others", SHORTER.values(), ids=SHORTER)
def test_a_leader_has_no_lease_if_followers_withhold_their_votes_for_a_shorter_time(others: dict[str, Any]) -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start(1, "main", options=LONG)
        for id in (2, 3):
            await hosts.start(id, "main", **others)
        await hosts.lead(1)
        assert not await has_lease(hosts, 1)
        hosts.cut_off(1)
        await hosts.propose(2)
        assert hosts.group(1).leader == 1
        with pytest.raises(NotServedError):
            await hosts.read(1)

    play(scenario)


@pytest.mark.long
@pytest.mark.parametrize("loses_power", [False, True])
@pytest.mark.parametrize("after", SHORTER.values(), ids=SHORTER)
def test_follower_restarted_with_other_options_withholds_its_vote_until_its_leaders_lease_ends(
    after: dict[str, Any], loses_power: bool
) -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", options=LONG)
        await hosts.lead(1)
        assert await has_lease(hosts, 1)
        hosts.cut_off(1)
        for id in (2, 3):
            hosts.kill(id, loses_power=loses_power)
        await asyncio.gather(*(hosts.start(id, "main", **after) for id in (2, 3)))
        await hosts.propose(2)
        with pytest.raises(NotServedError):
            await hosts.read(1)
        hosts.kill(2)
        began = hosts.loop.time()
        await hosts.start(2, "main", **after)
        assert hosts.loop.time() - began < 0.1, "only the first start waits"

    play(scenario)


@pytest.mark.slow
def test_leader_loses_its_lease_when_a_follower_disables_promise_lease_and_regains_it_when_reenabled(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", options=GroupOptions(lease_reads=True))
        await hosts.lead(1)
        for more, is_enough in (
            ({"options": GroupOptions(promise_lease=True), "tick_seconds": 0.2}, True),
            ({"options": GroupOptions()}, False),
            ({"options": GroupOptions(promise_lease=True)}, True),
        ):
            hosts.kill(3)
            await hosts.start(3, "main", **more)
            await asyncio.sleep(2 if is_enough else 25)
            assert await has_lease(hosts, 1) is is_enough
        hosts.kill(3)
        assert await has_lease(hosts, 1), "a member that is down does not end it"

    play(scenario)
    assert caplog.text.count("a lease needs promises not to vote for 0.875 s, and node 3 has announced 0 s") == 1


def test_a_new_voter_without_promise_lease_ends_the_lease_and_a_learner_does_not() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", options=GroupOptions(lease_reads=True))
        await hosts.lead(1)
        await hosts.start(4, "main")
        await hosts.on(1, hosts.group(1).change(learners={4: address(4)}))
        assert await has_lease(hosts, 1)
        await hosts.on(1, hosts.group(1).change(add={4: ""}))
        assert not await has_lease(hosts, 1)
        await hosts.on(1, hosts.group(1).change(remove=[4]))
        assert await has_lease(hosts, 1)

    play(scenario)


def test_an_outgoing_voter_without_promise_lease_prevents_the_lease() -> None:
    async def scenario(hosts: Hosts) -> None:
        for id in (1, 2, 4):
            await hosts.start(id, "main", options=LONG)
        await hosts.start(3, "main")
        await hosts.lead(1)
        group = hosts.group(1)
        await hosts.on(1, group.change(learners={4: address(4)}))
        for id in (2, 3, 4):  # They answer heartbeats, but take long to store the end of the change.
            hosts.disks[id].slow_seconds = 2.0
        changing = hosts.on(1, group.change(add={4: ""}, remove=[3]))
        await hosts.until(lambda: group.members.is_joint)
        assert not await has_lease(hosts, 1)
        assert group.members.is_joint
        await changing
        assert await has_lease(hosts, 1)

    play(scenario)


def test_open_group_blocks_and_logs_why_while_a_promise_not_to_vote_from_before_a_restart_lasts(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario(hosts: Hosts) -> None:
        for _ in range(2):
            await hosts.start(1, "main", options=GroupOptions(promise_lease=True, election_ticks=2**60 - 1))
            hosts.kill(1)
        await hosts.start(1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(hosts.open_group(1, "main"), 1.0)

    play(scenario, size=1)
    assert caplog.text.count("at its last opening this node promised not to vote") == 1
