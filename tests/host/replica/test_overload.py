"""Overload, retries and transfers when something is slow, in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from random import Random

import pytest
from host_cluster import Notebook
from virtual_cluster import Cluster, simulate
from virtual_hosts import Hosts, play

from pyraft.host import Client, GroupOptions, NotServedError, serve_clients
from pyraft.host.base.system import System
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
def test_a_slow_state_machine_refuses_what_it_cannot_apply_in_time(caplog) -> None:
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
def test_a_saturated_link_still_completes_most_of_what_it_can_carry(speed, caplog) -> None:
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
def test_a_request_that_is_known_to_be_lost_is_sent_again_at_once(loss: str) -> None:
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


def test_a_leader_reports_a_proposal_that_it_drops() -> None:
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


def test_entries_go_once_to_a_follower_that_is_slow_to_answer_a_probe() -> None:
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


def test_a_leader_that_is_to_leave_serves_while_the_disk_of_its_heir_hangs() -> None:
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


def test_a_membership_change_on_slow_disks_costs_no_term() -> None:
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
def test_a_client_stays_with_a_node_that_is_only_busy() -> None:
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
