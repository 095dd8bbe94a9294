"""`Cluster`'s locks, registrations, leases and arguments, against three real nodes in virtual time."""

import array
import asyncio
import math
from contextlib import aclosing, nullcontext
from itertools import pairwise
from random import Random

import pytest
import trustme

from examples.raftexample.client import BadRequestError, ConditionFailedError, UnavailableError
from examples.raftexample.cluster import Cluster
from pyraft.blocks import LockLostError, now
from rafttest.virtual.application_loop import ApplicationLoop
from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.network import VirtualNetwork, directions_between
from tests.simulators.client.nodes import Nodes, endpoint
from tests.simulators.client.run import repeatable
from tests.simulators.service.checked_run import Trace

pytestmark = pytest.mark.slow

ENDPOINTS = [endpoint(id) for id in (1, 2, 3)]
CLIENT = 10


def in_virtual_time(scenario):
    """Run `scenario(store, nodes)` on a machine of its own, once the nodes have a leader."""
    loop = ApplicationLoop(lambda: 0.001)
    loop.network = VirtualNetwork(loop, Random(1), lambda *_: 0.001, lambda _: None)

    async def main():
        nodes, machine = Nodes(loop.network, Random(1), Trace(), 3, 0), VirtualMachine(loop.network, CLIENT)
        for id in nodes.machines:
            await nodes.start(id)
        machine.start()
        await asyncio.sleep(5)
        async with asyncio.timeout(300):
            await machine.run(scenario(Cluster(ENDPOINTS, 2), nodes))
        assert not loop.find_failures()

    with repeatable(1):
        try:
            loop.run_until_complete(main())
        finally:
            loop.end()


async def outage(nodes, seconds):
    nodes.network.cut |= directions_between([CLIENT], nodes.machines)
    await asyncio.sleep(seconds)
    nodes.network.heal()


async def proxy(answer):
    """Return an endpoint that gives `answer` to each request."""

    async def serve(reader, writer):
        await reader.read(1000)
        writer.write(answer)
        writer.close()

    await asyncio.start_server(serve, "10.0.0.10", 80)
    return "10.0.0.10:80"


@pytest.mark.parametrize("interrupt", [True, False])
@pytest.mark.parametrize("change", [Cluster.delete, lambda store, key: store.put(key, "rival")], ids=["delete", "put"])
def test_lock_is_lost_when_its_key_changes(change, interrupt):
    steps = []

    async def work(store):
        async with store.lock("boss", interrupt=interrupt) as lock:
            await asyncio.sleep(1)
            await change(Cluster(ENDPOINTS), "boss")
            await asyncio.sleep(0.1)
            steps.append(lock.is_held)

    async def scenario(store, _):
        with pytest.raises(LockLostError):
            await work(store)

    in_virtual_time(scenario)
    assert steps == ([] if interrupt else [False])


def test_block_that_ends_before_its_watch_has_seen_a_deletion_raises():
    async def scenario(store, _):
        other = Cluster(ENDPOINTS)
        await other.put("a", "")
        with pytest.raises(LockLostError):
            async with store.lock("boss"):
                await other.delete("boss")

    in_virtual_time(scenario)


def test_lock_is_released_when_its_block_fails_and_the_error_is_kept():
    async def scenario(store, _):
        with pytest.raises(TimeoutError, match="own"):
            async with store.lock("boss"):
                raise TimeoutError("own")
        assert await store.get("boss") is None

    in_virtual_time(scenario)


@pytest.mark.parametrize("wait", [0, 3])
def test_each_waiter_gives_up_after_its_own_wait(wait):
    async def enter(store, wait):
        async with store.lock("boss", wait=wait) as lock:
            return lock.token

    async def scenario(store, _):
        async with store.lock("boss") as lock:
            patient, began = asyncio.create_task(enter(store, math.inf)), now()
            await asyncio.sleep(0)
            with pytest.raises(ConditionFailedError) as taken:
                await enter(store, wait)
            assert (taken.value.revision, now() - began) == (lock.token, pytest.approx(wait, abs=0.1))
        assert await patient > lock.token

    in_virtual_time(scenario)


def test_waiters_of_one_client_take_turns_with_a_few_connections():
    tokens, connections = [], []

    async def scenario(store, nodes):
        async def work():
            async with store.lock("boss") as lock:
                await asyncio.sleep(0.05)
                tokens.append(lock.token)
                connections.append(len(nodes.network.sockets_of(asyncio.get_running_loop().current_process())))

        await asyncio.gather(*(work() for _ in range(30)))

    in_virtual_time(scenario)
    assert all(one < other for one, other in pairwise(tokens))
    assert (len(tokens), max(connections) < 8) == (30, True)


def test_waiter_registration_and_copy_outlast_an_outage_that_ends_their_leases():
    async def lead(store):
        async with store.lock("boss", ttl=2):
            await asyncio.sleep(1)

    async def scenario(store, nodes):
        async with store.register("web/1", "here", ttl=2), aclosing(store.follow("web/")) as copies:
            first, keys = await anext(copies)
            waiters = asyncio.gather(lead(store), lead(store))
            await outage(nodes, 20)
            await waiters
            async for revision, again in copies:
                if again and revision > first:
                    break
            assert again == keys == {b"web/1": b"here"}
        assert await store.get("web/1") is None

    in_virtual_time(scenario)


@pytest.mark.parametrize(
    "begin",
    [
        lambda store: store.lock("a").__aenter__(),
        lambda store: store.register("a", "").__aenter__(),
        lambda store: anext(store.follow()),
    ],
    ids=["lock", "register", "follow"],
)
def test_calls_that_outlast_outages_fail_together_if_the_store_has_never_answered(begin):
    async def scenario(*_):
        store, began = Cluster("10.0.0.9:80", 2), now()
        errors = await asyncio.gather(*(begin(store) for _ in range(5)), return_exceptions=True)
        assert ({*map(type, errors)}, now() - began < 5) == ({UnavailableError}, True)

    in_virtual_time(scenario)


def test_lock_with_a_key_that_the_store_refuses_is_not_tried_again():
    async def scenario(store, _):
        with pytest.raises(BadRequestError):
            await store.lock("k" * 5000).__aenter__()

    in_virtual_time(scenario)


@pytest.mark.parametrize("status", [404, 429, 500])
def test_lease_and_copy_outlast_a_proxy_that_has_lost_the_store(status):
    async def scenario(store, _):
        async with store.lease(3) as lease, aclosing(store.follow()) as copies:
            store.urls[0] = "http://" + await proxy(b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status)
            store.prefer(0)
            async with asyncio.timeout(0.5):
                assert await anext(copies) == (1, {})
            store.prefer(0)
            await asyncio.sleep(4)
            assert lease.is_held

    in_virtual_time(scenario)


def test_lease_outlasts_a_connection_to_its_only_endpoint_that_falls_silent():
    async def scenario(_, nodes):
        async with Cluster(ENDPOINTS[:1]).lease(3) as lease:
            for end in nodes.network._ends:
                end.is_gone |= CLIENT in (end.machine, end.other.machine)
            await asyncio.sleep(5)
            assert lease.is_held

    in_virtual_time(scenario)


def test_lease_outlasts_a_store_that_needs_half_of_its_time_for_each_answer():
    async def scenario(_, nodes):
        async with Cluster(ENDPOINTS).lease(10) as lease:
            nodes.network.link_seconds[CLIENT] = 2
            await asyncio.sleep(25)
            assert lease.is_held

    in_virtual_time(scenario)


def test_text_buffers_and_documents_are_sent_as_they_were_at_the_call():
    async def scenario(store, _):
        value, document = array.array("B", b"old"), {"do": [{"put": "b", "value": "old"}]}
        writing = asyncio.gather(store.put(bytearray(b"a"), value), store.transact(document))
        await asyncio.sleep(0)
        value[0], document["do"] = 0, []
        await writing
        assert await store.items() == (3, {b"a": b"old", b"b": b"old"})
        assert (await store.get("a", max_age=1e20)).value == b"old"
        assert await store.put("a", "Zoë", revision=str((await store.get("a")).revision), lease=None) == 4
        assert await store.items(None) == (4, {b"a": "Zoë".encode(), b"b": b"old"})

    in_virtual_time(scenario)


WRONG = {
    TypeError: [
        "put('a', {'b': 1})",
        "put('a', None)",
        "put('a', 5)",
        "put(5, 'b')",
        "put('a', 'b', revision=True)",
        "put('a', 'b', lease=object())",
        "get(None)",
        "get('a', max_age='1')",
        "delete(['a'])",
        "delete('a', revision=1.5)",
        "transact([])",
        "transact({'do': [{'put': b'a'}]})",
        "items(5)",
        "watch(5).__anext__()",
        "watch(since=1.5).__anext__()",
        "follow(5).__anext__()",
        "grant(1.5)",
        "renew([5])",
        "revoke(None)",
        "lease('10').__aenter__()",
        "register('a', {}).__aenter__()",
        "lock('a', None).__aenter__()",
        "lock('a', wait=None).__aenter__()",
    ],
    ValueError: [
        "put('', 'b')",
        "put('a', '\\ud800')",
        "put('a', 'b', revision=-1)",
        "get('a', max_age=-1)",
        "watch(since=-1).__anext__()",
        "grant(0)",
        "renew('5/6')",
        "revoke(2**63)",
        "register('a', '', ttl=0).__aenter__()",
        "lock('a', wait=float('nan')).__aenter__()",
    ],
}


@pytest.mark.parametrize(("error", "call"), [(error, call) for error, calls in WRONG.items() for call in calls])
def test_wrong_argument_raises_before_any_request(error, call):
    """A closed client raises RuntimeError for a request."""

    async def main():
        async with Cluster(ENDPOINTS) as store:
            pass
        with pytest.raises(RuntimeError):
            await store.get("a")
        with pytest.raises(error):
            await eval(f"store.{call}", {"store": store})

    asyncio.run(main())


@pytest.mark.parametrize(
    ("token", "error"), [("secret\n", None), (None, None), ("two\nlines", ValueError), (b"secret", TypeError)]
)
def test_token_is_one_line_of_text_and_no_error_shows_it(token, error):
    with pytest.raises(error, match=r"^(?!.*(two|secret))") if error else nullcontext():
        assert Cluster("a:1, b:2", token=token).endpoints == ["http://a:1", "http://b:2"]


def test_endpoint_without_a_scheme_is_encrypted_if_there_is_a_ca(tmp_path):
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
    assert Cluster("a:1,http://b:2", authority=tmp_path / "ca.pem").endpoints == ["https://a:1", "http://b:2"]
