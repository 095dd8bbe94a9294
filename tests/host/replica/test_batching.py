"""Batching of writes: the entries, messages and latency that a write costs. A simulated message takes 1 ms."""

from __future__ import annotations

import asyncio

import pytest
from virtual_hosts import Hosts, play

from pyraft.host import GroupOptions


async def led_by_one(hosts: Hosts, options: GroupOptions | None = None) -> None:
    await hosts.start_all("main", options=options)
    await hosts.lead(1)
    for id in hosts.hosts:
        await hosts.propose(id)
    await asyncio.sleep(0.55)


async def timed(hosts: Hosts, id: int, after: float = 0.0) -> float:
    await asyncio.sleep(after)
    began = hosts.loop.time()
    await hosts.propose(id)
    return hosts.loop.time() - began


@pytest.mark.slow
def test_sequential_writes_each_cost_one_append_and_one_response_per_follower():
    async def scenario(hosts):
        await led_by_one(hosts)
        before = sum(host.figures()["sent_messages"] for host in hosts.hosts.values())
        for _ in range(200):
            await hosts.propose(1)
        assert 800 <= sum(host.figures()["sent_messages"] for host in hosts.hosts.values()) - before < 840

    play(scenario)


def test_followers_apply_the_last_write_without_waiting_for_a_heartbeat():
    async def scenario(hosts):
        await led_by_one(hosts)
        await hosts.propose(1, b"last")
        await asyncio.sleep(0.004)
        assert [hosts.notebooks[id, "main"].lines[-1] for id in (2, 3)] == [b"last", b"last"]

    play(scenario)


def test_a_write_or_a_read_on_a_follower_takes_at_most_two_round_trips():
    async def scenario(hosts):
        await led_by_one(hosts)
        assert max([await timed(hosts, 2, 0.037) for _ in range(20)]) < 0.0045
        await hosts.propose(1, b"last")
        began = hosts.loop.time()
        assert (await hosts.read(3))[-1] == b"last"
        assert hosts.loop.time() - began < 0.0045

    play(scenario)


def test_leader_sends_its_last_commit_index_to_followers_when_it_closes_the_group():
    async def scenario(hosts):
        await led_by_one(hosts)
        await hosts.propose(1, b"last")
        await hosts.on(1, hosts.hosts[1].close_group("main"))
        await asyncio.sleep(0.01)
        assert hosts.notebooks[2, "main"].lines[-1] == b"last"

    play(scenario, size=2)


@pytest.mark.parametrize(("batch_seconds", "entries"), [(GroupOptions().batch_seconds, 2), (0.0, 10)])
def test_requests_made_while_an_entry_is_in_flight_share_the_next_entry(batch_seconds, entries):
    async def scenario(hosts):
        await led_by_one(hosts, GroupOptions(batch_seconds=batch_seconds))
        before = hosts.group(1).status().applied
        seconds = await asyncio.gather(*(timed(hosts, 1, number * 0.0001) for number in range(10)))
        assert hosts.group(1).status().applied - before == entries
        assert seconds[0] < 0.0021
        assert max(seconds) < (0.0041 if batch_seconds else 0.0021)

    play(scenario)


def test_requests_that_reach_batch_bytes_are_proposed_without_a_batching_delay():
    async def scenario(hosts):
        await led_by_one(hosts, GroupOptions(batch_bytes=1))
        assert max(await asyncio.gather(*(timed(hosts, 1, number * 0.0001) for number in range(10)))) < 0.0021

    play(scenario)


def test_request_is_held_for_batching_at_most_batch_seconds_while_the_previous_entry_is_uncommitted():
    async def scenario(hosts):
        await led_by_one(hosts)
        hosts.cut_off(1)
        group, before = hosts.group(1), hosts.group(1).status().core.last_index

        async def entries_after(seconds):
            group.submit(b"x")
            await asyncio.sleep(seconds)
            return group.status().core.last_index - before

        assert await hosts.on(1, entries_after(0.001)) == 1
        assert await hosts.on(1, entries_after(0.008)) == 1
        assert await hosts.on(1, entries_after(0.002)) == 2
        await asyncio.sleep(0.01)
        assert await hosts.on(1, entries_after(0.0001)) == 3

    play(scenario)
