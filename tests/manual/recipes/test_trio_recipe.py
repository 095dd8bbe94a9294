"""The trio program of examples/threads, with nodes of own_loop on a virtual clock and network."""

import asyncio
import threading
from concurrent.futures import Future
from random import Random

import pytest
from waiting import SECONDS

from examples.own_loop.startup import running_node
from examples.threads.node_thread import NodeThread
from pyraft.io import NotServedError
from pyraft.util.system import System
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.network import VirtualNetwork, directions_between
from rafttest.virtual.process import Process

trio = pytest.importorskip("trio", reason="trio is not installed")

CLUSTER = {id: f"127.0.0.1:{7200 + id}" for id in (1, 2, 3)}


@pytest.fixture
def loop(monkeypatch):
    loop = VirtualLoop()
    loop.network = VirtualNetwork(loop, Random(1), lambda *_: 0.001, lambda _: None)
    monkeypatch.setattr("pyraft.net.tcp.System", lambda: System(Random(1), loop.network.make_socket))
    yield loop
    loop.end()


@pytest.fixture
def nodes(loop, tmp_path):
    """Three nodes, of which the first leads."""
    nodes, stopping = {}, asyncio.Event()

    async def run(id):
        async with running_node(id, CLUSTER, tmp_path / str(id), first_start=True) as nodes[id]:
            await stopping.wait()

    async def start():
        tasks = [loop.create_task(run(id), context=Process(id).context) for id in CLUSTER]
        await asyncio.sleep(0.1)
        nodes[1].raft.campaign()
        await nodes[3].put(b"color", b"first")
        return tasks

    tasks = loop.run_until_complete(start())
    yield nodes
    stopping.set()
    loop.run_until_complete(asyncio.wait(tasks))


@pytest.mark.slow
@pytest.mark.parametrize(("cancels", "value"), [(False, b"later"), (True, b"earlier")])
def test_write_overwrites_a_later_one_only_if_its_task_is_cancelled(loop, nodes, cancels, value):
    """Node 3 is cut off for half a second. The later write begins when the task of the earlier one has ended."""
    from examples.threads import with_trio

    # The test runs the virtual loop by hand, in place of the node's thread.
    node = NodeThread(3, first_start=False)
    node._loop, node._node, node.ended = loop, nodes[3], Future()
    is_submitted, wait_for = threading.Event(), node._wait_for

    def note_and_wait(result):
        is_submitted.set()
        return wait_for(result)

    node._wait_for = note_and_wait

    def end_the_outage():
        loop.run_until_complete(asyncio.sleep(0.5))
        loop.network.heal()
        loop.run_until_complete(asyncio.sleep(5))

    async def write_earlier():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(with_trio.retry, node.put, b"color", b"earlier", b"id")
            assert await trio.to_thread.run_sync(is_submitted.wait, SECONDS)
            if cancels:
                nursery.cancel_scope.cancel()
            else:
                end_the_outage()

    loop.network.cut |= directions_between([3], CLUSTER)
    trio.run(write_earlier)
    loop.run_until_complete(nodes[1].put(b"color", b"later"))
    end_the_outage()
    assert [node.store.values[b"color"] for node in nodes.values()] == [value] * 3


@pytest.mark.parametrize(("between", "value"), [(9, b"later"), (10, b"earlier")])
def test_retry_overwrites_a_later_write_once_its_request_id_is_forgotten(loop, nodes, monkeypatch, between, value):
    monkeypatch.setattr("examples.own_loop.store.REMEMBERED_REQUESTS", 10)

    async def scenario():
        loop.network.cut |= {(1, 3), (2, 3)}  # The write arrives, but node 3 does not learn that.
        with pytest.raises(NotServedError) as raised:
            await nodes[3].put(b"color", b"earlier", b"id")
        assert raised.value.may_still_happen
        loop.network.heal()
        await asyncio.sleep(5)
        for number in range(between):
            await nodes[1].put(b"color", b"later", b"%d" % number)
        await nodes[3].put(b"color", b"earlier", b"id")
        return [await node.get(b"color") for node in nodes.values()]

    assert loop.run_until_complete(scenario()) == [value] * 3


def test_write_with_the_request_id_of_another_is_applied(loop, nodes):
    loop.run_until_complete(nodes[1].put(b"color", b"red", b"1"))
    loop.run_until_complete(nodes[2].put(b"size", b"large", b"1"))
    assert loop.run_until_complete(nodes[2].get(b"size")) == b"large"
