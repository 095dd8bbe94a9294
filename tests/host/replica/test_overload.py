"""Overload, retries and transfers when something is slow, in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from random import Random

import pytest
from host_cluster import Notebook
from virtual_cluster import Cluster, simulate
from virtual_hosts import Hosts, play

from pyraft.host import Client, GroupOptions, NotServedError, serve_clients
from pyraft.util.system import System
from raftpb import MessageType


class SlowNotebook(Notebook):
    seconds = 0.0

    def apply(self, requests):
        asyncio.get_running_loop().hold_up(self.seconds * len(requests))
        return super().apply(requests)


async def offer(group, rate: int, seconds: int, size: int = 8) -> Counter[str]:
    """Propose at a fixed rate, whatever becomes of it; count the outcomes, and keep the refused requests as keys."""
    loop, outcomes, tasks = asyncio.get_running_loop(), Counter(), []

    async def one(data: bytes) -> None:
        try:
            await group.propose(data)
            outcomes["done"] += 1
        except NotServedError as error:
            outcomes["unknown" if error.may_still_happen else data] += 1

    began = loop.time()
    while loop.time() < began + seconds:
        for number in range(len(tasks), int((loop.time() - began) * rate)):
            tasks.append(asyncio.create_task(one((b"%d" % number).ljust(size))))
        await asyncio.sleep(0.05)
    await asyncio.gather(*tasks)
    return outcomes


@pytest.mark.slow
def test_requests_beyond_a_slow_state_machines_capacity_are_refused_and_never_applied(caplog) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(1, make_machine=lambda _: SlowNotebook())
        node = await cluster.leader()
        node.notebook.seconds = 0.02
        outcomes = await offer(node.group, 150, 20)
        assert outcomes["done"] >= 0.9 * 20 * 50
        assert outcomes["unknown"] == 0
        assert not outcomes.keys() & set(node.notebook.lines)
        await asyncio.sleep(0.5)
        node.notebook.seconds = 0.0
        await node.group.propose_all([b"x"] * 1000)  # it takes everything again
        await cluster.end()

    simulate(scenario())
    assert caplog.text.count("its state machine applies requests more slowly than they come") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "speed",
    [
        200_000,
        pytest.param(20_000, marks=pytest.mark.xfail(strict=True, reason="most requests are taken, and time out")),
    ],
)
def test_overloaded_group_commits_at_least_60_percent_of_what_its_links_can_carry(speed, caplog) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        leader = await cluster.leader()
        cluster.bytes_per_second |= dict.fromkeys(cluster.nodes.keys() - {leader.id}, speed)
        outcomes = await offer(leader.group, 30, 40, size=speed // 10)
        assert outcomes["done"] >= 0.6 * 40 * 10, outcomes.most_common(2)
        assert not outcomes.keys() & set(await cluster.until_equal())
        await cluster.end()

    simulate(scenario())
    assert "the group is overloaded" in caplog.text


@pytest.mark.parametrize("loss", ["reported", "overtaken"])
def test_forwarded_proposal_is_resent_at_once_if_reported_lost_or_overtaken_by_a_later_one(loss: str) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower = await cluster.follower()
        await follower.group.propose(b"first")
        cluster.lose = lambda message: message.type is MessageType.MsgProp
        lost = asyncio.create_task(follower.group.propose(b"lost"))
        await asyncio.sleep(0.5)
        cluster.lose = lambda _: False
        if loss == "reported":
            follower.group.driver.report_unreachable(follower.group.leader)
        else:
            await follower.group.propose(b"later")
        await asyncio.wait_for(lost, 0.3)
        await cluster.end()

    simulate(scenario())


def test_proposal_dropped_during_a_leader_transfer_is_counted_and_succeeds_on_retry() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        await hosts.propose(2)
        hosts.cut_off(3)
        transfer = hosts.on(1, hosts.group(1).transfer(3))  # it ends after a second, in vain
        await asyncio.sleep(0.5)
        await asyncio.wait_for(hosts.propose(2), 2.0)
        assert hosts.group(1).status().dropped_proposals > 0
        await asyncio.gather(transfer, return_exceptions=True)

    play(scenario)


@pytest.mark.slow
def test_a_read_whose_answer_takes_several_timeouts_completes() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=GroupOptions(request_seconds=30))
        leader, follower = await cluster.leader(), await cluster.follower()
        follower.group.driver.applier.owner._pause()
        await leader.group.propose(b"x")
        cluster.sent.clear()
        reading = asyncio.create_task(follower.group.read())
        await asyncio.sleep(10)
        cluster.cut = {follower.id}  # only the answers that it has already can serve it
        follower.group.driver.applier.owner._resume()
        await asyncio.wait_for(reading, 0.05)
        assert sum(message.type is MessageType.MsgReadIndex for message in cluster.sent) <= 4
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_leader_does_not_resend_entries_to_a_follower_that_is_slow_to_answer_a_probe() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        leader, follower = await cluster.leader(), await cluster.follower()
        await follower.group.read()
        follower.disk.seconds = 2.0
        leader.group.driver.report_unreachable(follower.id)
        cluster.sent.clear()
        await leader.group.propose(b"x")
        await asyncio.sleep(1.5)
        assert sum(bool(message.entries) for message in cluster.sent if message.to == follower.id) == 1
        assert await cluster.until_equal() == [b"x"]
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_a_leader_being_removed_keeps_serving_while_its_successors_disk_hangs() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        leader, heir = await cluster.leader(), await cluster.follower()
        (other,) = cluster.nodes.keys() - {leader.id, heir.id}
        heir.disk.is_stuck = True
        await leader.group.change(remove=[leader.id, other], wait=False)
        for _ in range(50):
            await asyncio.wait_for(cluster.nodes[other].group.propose(b"x"), 0.1)
            await asyncio.sleep(0.1)
        heir.disk.is_stuck = False
        await cluster.until(lambda: heir.group.members.ids == {heir.id})
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_a_membership_change_on_slow_disks_causes_no_election() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=GroupOptions(request_seconds=60))
        leader, follower = await cluster.leader(), await cluster.follower()
        term = leader.group.term
        for node in cluster.nodes.values():
            node.disk.seconds = 2.5
        await leader.group.change(learners={follower.id: ""})
        assert (leader.group.term, leader.group.leader) == (term, leader.id)
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_a_client_keeps_its_connection_to_a_busy_node() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", options=GroupOptions(max_requests=4))
        await hosts.lead(1)
        system = System(Random(1), hosts.network.make_socket)
        server = await hosts.on(1, serve_clients(hosts.group(1), "10.0.0.1:8000", system=system))
        async with Client([server.address], seconds=60, random=Random(1).random) as client:
            await client.propose(b"first")
            connected = list(server.clients)
            for disk in hosts.disks.values():
                disk.slow_seconds = 1.5
            await asyncio.gather(*(client.propose(b"x") for _ in range(40)))
            assert list(server.clients) == connected
        assert len(await hosts.read(1)) == 41

    play(scenario)


# -- what a host concludes from slowness ends with its cause: in a quiesced or closed group, or under another leader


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


@pytest.mark.slow
def test_an_overloaded_group_accepts_a_batch_again_after_going_idle() -> None:
    async def scenario(hosts: Hosts) -> None:
        group = await overload_and_lose(hosts)
        await hosts.until(lambda: group.status().is_resting)
        assert len(await hosts.on(2, group.propose_all([b"x"] * 100))) == 100

    play(scenario)


@pytest.mark.slow
def test_lost_requests_stop_counting_toward_overload_once_later_ones_are_answered() -> None:
    async def scenario(hosts: Hosts) -> None:
        group = await overload_and_lose(hosts)
        for _ in range(5):
            await asyncio.sleep(1)
            await hosts.propose(2)
        assert len(await hosts.on(2, group.propose_all([b"x"] * 100))) == 100

    play(scenario)


@pytest.mark.slow
def test_traffic_of_another_group_does_not_prevent_replacing_a_leader_that_closed_its_group() -> None:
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
def test_deposed_leader_resends_its_requests_after_the_new_leader_overwrites_their_entries() -> None:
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
