"""What a host concludes from slowness ends with its cause: at rest, in a closed group, under another leader."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
from virtual_cluster import Cluster, simulate
from virtual_hosts import Hosts, play

from pyraft.host import GroupOptions, NotServedError
from raftpb import MessageType


async def flood(group, size: int, rate: int) -> None:
    """Propose at a fixed rate until cancelled."""

    async def one() -> None:
        with suppress(NotServedError):
            await group.propose(bytes(size))

    async with asyncio.TaskGroup() as tasks:
        while True:
            tasks.create_task(one())
            await asyncio.sleep(1 / rate)


async def overload_and_lose(hosts: Hosts):
    """Return the group of node 2, many of whose requests have timed out on their way to a leader that has died."""
    await hosts.start_all("main", options=GroupOptions(idle_ticks=2))  # as on a host with many awake groups
    await hosts.lead(1)
    group = hosts.group(2)
    hosts.network.bytes_per_second[1] = 24_000
    load = hosts.on(2, flood(group, 2000, 150))
    await hosts.until(lambda: bool(group.driver.requests.outbox.overload))
    await asyncio.sleep(1)
    load.cancel()
    hosts.kill(1)
    return group


def test_a_group_that_was_overloaded_takes_a_batch_after_its_rest() -> None:
    async def scenario(hosts: Hosts) -> None:
        group = await overload_and_lose(hosts)
        await hosts.until(lambda: group.status().is_resting)
        assert len(await hosts.on(2, group.propose_all([b"x"] * 100))) == 100

    play(scenario)


def test_requests_that_were_lost_take_no_room_once_later_ones_are_answered() -> None:
    async def scenario(hosts: Hosts) -> None:
        group = await overload_and_lose(hosts)
        for _ in range(5):
            await asyncio.sleep(1)
            await hosts.propose(2)
        assert len(await hosts.on(2, group.propose_all([b"x"] * 100))) == 100

    play(scenario)


def test_data_of_another_group_is_no_heartbeat_of_a_leader_that_has_closed_this_one() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", "bulk")
        await hosts.lead(1, "bulk")
        await hosts.lead(1)
        hosts.network.bytes_per_second[2], hosts.network.split = 100_000, 1.0  # each frame begins to arrive at once
        load = hosts.on(1, flood(hosts.group(1, "bulk"), 30_000, 3))
        await asyncio.sleep(3)
        await hosts.on(1, hosts.hosts[1].close_group("main"))
        await hosts.until(lambda: hosts.group(3).leader in (2, 3), 15)
        load.cancel()

    play(scenario)


@pytest.mark.slow
def test_a_retry_does_not_wait_for_entries_that_the_leader_has_replaced() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        old = await cluster.leader()
        await old.group.propose(b"first")
        cluster.cut = {old.id}
        for _ in range(10):  # an entry each
            old.group.submit(b"x")
            await asyncio.sleep(0.01)
        await asyncio.sleep(5)
        new = next(node.group.leader for node in cluster.nodes.values() if node is not old)
        cluster.lose = lambda message: message.type in (MessageType.MsgProp, MessageType.MsgApp)
        cluster.cut = set()
        await cluster.until(lambda: old.group.leader == new)
        await asyncio.sleep(4)
        cluster.lose = lambda _: False
        await asyncio.sleep(10)
        assert old.notebook.lines == [b"first", *[b"x"] * 10]
        await cluster.end()

    simulate(scenario())
