"""Calls succeed without other traffic: in a group that quiesces, and on a node whose event loop has stalled."""

import asyncio

import pytest
from virtual_hosts import play

from pyraft.host import GroupOptions, NotServedError

TICK = 0.1
TIMEOUT = GroupOptions().request_seconds
IDLE_TICKS = range(GroupOptions().idle_ticks + 2)


async def start_with_leader_1(hosts):
    await hosts.start_all("main")
    await hosts.lead(1)
    await hosts.propose(1)


@pytest.mark.slow
@pytest.mark.parametrize("idle_ticks", IDLE_TICKS)
def test_a_transfer_notices_that_its_restarted_target_has_caught_up_at_any_tick_before_quiescing(idle_ticks):
    async def scenario(hosts):
        await start_with_leader_1(hosts)
        await asyncio.sleep(idle_ticks * TICK)
        hosts.kill(2)
        await hosts.start(2, "main")
        await hosts.until(lambda: hosts.group(2).leader == 1)
        assert await hosts.on(1, hosts.group(1).transfer(2)) == 2

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("ticks_before_the_write", [0, 3, 6])  # moves the leader's last quorum check
@pytest.mark.parametrize("idle_ticks", IDLE_TICKS[-8::2])
def test_a_transfer_without_a_target_skips_a_voter_that_died_as_the_group_quiesced(ticks_before_the_write, idle_ticks):
    async def scenario(hosts):
        await start_with_leader_1(hosts)
        await asyncio.sleep(ticks_before_the_write * TICK)
        await hosts.propose(1)
        await asyncio.sleep(idle_ticks * TICK)
        hosts.kill(2)
        await asyncio.sleep(10)
        assert await hosts.on(1, hosts.group(1).transfer()) == 3

    play(scenario)


async def call_after_a_stall(hosts, call):
    """Stall node 1 for a minute, and start `call` there before its missed ticks."""
    hosts.machines[1].pause()
    task = hosts.on(1, call)
    await asyncio.sleep(60)
    hosts.machines[1].resume()
    return task


@pytest.mark.parametrize("size", [1, 3])
def test_a_write_and_a_new_session_succeed_right_after_a_stall(size):
    async def scenario(hosts):
        await start_with_leader_1(hosts)
        client = await (await call_after_a_stall(hosts, hosts.group(1).register_client()))
        await (await call_after_a_stall(hosts, hosts.group(1).propose(b"late")))
        assert client
        assert await hosts.read(1) == [b"x", b"late"]

    play(scenario, size)


def test_only_a_write_from_before_a_stall_is_charged_for_it():
    async def scenario(hosts):
        await start_with_leader_1(hosts)
        hosts.cut_off(1)
        earlier = hosts.on(1, hosts.group(1).propose(b"earlier"))
        await asyncio.sleep(TICK / 100)
        later = await call_after_a_stall(hosts, hosts.group(1).propose(b"later"))
        resumed = hosts.loop.time()
        for write, seconds in ((earlier, 0), (later, TIMEOUT - TICK)):
            with pytest.raises(NotServedError):
                await write
            assert seconds <= hosts.loop.time() - resumed <= seconds + TICK

    play(scenario)
