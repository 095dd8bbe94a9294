"""No request to a service leaves cyclic garbage, on a node or in a client. In virtual time."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest
from garbage import cancelled, fails, our_cycles
from shops import Order, Shop, SoldOutError

from pyraft.host import Client, NotServedError, UnknownGroupError
from pyraft.service import ArgumentError, ConflictError, LockLostError, LockTimeoutError, Service, Table
from pyraft.service.statemachine.schema import GROUP
from rafttest.service import run, start_cluster

ORDERS = Table("orders", Order)


async def watch_answered(caller):
    watch = caller.kv.watch("w/", after=await caller.kv.set("other", 0))
    change = asyncio.ensure_future(anext(watch))
    await asyncio.sleep(0.1)
    await caller.kv.set("w/1", 1)
    await change


async def watch(caller, seconds):
    await cancelled(anext(caller.kv.watch("idle/")), seconds)


async def hold(caller, name="a", seconds=0.1, **options):
    async with caller.lock(name, **options):
        await asyncio.sleep(seconds)


async def wait_in_vain(caller, give_up):
    holder = asyncio.ensure_future(hold(caller, seconds=1))
    await asyncio.sleep(0.1)
    await give_up()
    await holder


async def raise_in(block):
    async with block:
        raise KeyError


async def take_turn(caller, **options):
    async with caller.turn("job", **options):
        pass


async def count_up(tx):
    order = await tx.get(ORDERS, "1") or Order("tea", 0)
    tx.set(ORDERS, "1", Order("tea", order.count + 1))


async def report(tx):
    await tx.items(ORDERS)


async def give_up(tx):
    await count_up(tx)
    raise KeyError


async def expire(caller):
    await caller.kv.set("short", 1, ttl=1)
    await asyncio.sleep(2)


def calls(caller):
    return {
        "command": lambda: caller.call(Shop.add, "tea"),
        "query": lambda: caller.call(Shop.items),
        "declared error": lambda: fails(SoldOutError, caller.call(Shop.take, Order("tea", 1000))),
        "query that raises": lambda: fails(Exception, caller.call(Shop.count, "none")),
        "wrong argument": lambda: fails(ArgumentError, caller.call(Shop.add, "tea", 0)),
        "too long": lambda: fails(ValueError, caller.call(Shop.add, "t" * (5 << 20))),
        "cancelled command": lambda: cancelled(caller.call(Shop.add, "tea"), 0.0005),
        "cancelled query": lambda: cancelled(caller.call(Shop.items), 0.0005),
        "set": lambda: caller.kv.set("key", 1),
        "failed condition": lambda: fails(ConflictError, caller.kv.set("key", 2, if_revision=0)),
        "get": lambda: caller.kv.get("key"),
        "items": lambda: caller.kv.items(""),
        "expiry": lambda: expire(caller),
        "answered watch": lambda: watch_answered(caller),
        "idle watch": lambda: watch(caller, 6),
        "cancelled watch": lambda: watch(caller, 0.1),
        "lock": lambda: hold(caller),
        "renewed lock": lambda: hold(caller, seconds=1, ttl=1),
        "contended lock": lambda: asyncio.gather(hold(caller), hold(caller)),
        "lock timeout": lambda: wait_in_vain(caller, lambda: fails(LockTimeoutError, hold(caller, timeout=0.2))),
        "cancelled waiter": lambda: wait_in_vain(caller, lambda: cancelled(hold(caller))),
        "cancelled holder": lambda: cancelled(hold(caller, seconds=9)),
        "error under a lock": lambda: fails(KeyError, raise_in(caller.lock("a"))),
        "turn": lambda: take_turn(caller),
        "turn that is waited for": lambda: take_turn(caller, every=1),
        "error in a turn": lambda: fails(KeyError, raise_in(caller.turn("job"))),
        "transaction": lambda: caller.transact(count_up),
        "report": lambda: caller.transact(report),
        "contended transactions": lambda: asyncio.gather(*(caller.transact(count_up) for _ in range(5))),
        "transaction that raises": lambda: fails(KeyError, caller.transact(give_up)),
        "record": lambda: caller.table(ORDERS).get("1"),
    }


def calls_without_quorum(caller):
    return {
        "command": lambda: fails(NotServedError, caller.call(Shop.add, "tea")),
        "query": lambda: fails(NotServedError, caller.call(Shop.items)),
        "lock": lambda: fails(NotServedError, hold(caller)),
        "turn": lambda: ends(take_turn(caller)),
        "transaction": lambda: fails(NotServedError, caller.transact(count_up)),
        "watch": lambda: ends(anext(caller.kv.watch("idle/"))),
    }


async def ends(work):
    """Wait for the error of `work`, or give it up."""
    with suppress(NotServedError, TimeoutError):
        async with asyncio.timeout(7):
            await work


async def pick(cluster, who):
    """Return a caller, and what runs a coroutine in its process."""
    if who == "client":
        return cluster.client(seconds=3), asyncio.ensure_future
    node = await cluster.leader() if who == "leader" else (await cluster.followers())[0]
    return node.node, node.run


everybody = pytest.mark.parametrize("who", ["leader", "follower", "client"])


@pytest.mark.slow
@everybody
def test_service_calls_leave_no_reference_cycles(who):
    async def main():
        caller, start = await pick(await start_cluster(Service(Shop), replay=False), who)
        assert await start(our_cycles(calls(caller), settle=0.3, times=1)) == {}

    run(main())


@pytest.mark.slow
@everybody
def test_calls_that_fail_without_a_quorum_leave_no_reference_cycles(who):
    async def main():
        cluster = await start_cluster(Service(Shop), replay=False)
        caller, start = await pick(cluster, who)

        async def lose_lock():
            holder = asyncio.ensure_future(fails(LockLostError, hold(caller, seconds=60, ttl=2)))
            await asyncio.sleep(0.5)
            cluster.partition([1], [2], [3])
            await holder
            cluster.heal()
            await cluster.leader()

        found = await start(our_cycles({"lost lock": lose_lock}, settle=3, times=1))
        cluster.partition([1], [2], [3])
        assert found | await start(our_cycles(calls_without_quorum(caller), settle=1, times=1)) == {}
        cluster.heal()

    run(main())


@pytest.mark.slow
def test_singleton_jobs_leave_no_reference_cycles():
    app, runs = Service(), []

    @app.singleton(every=1)
    async def fails_each_other_time(*_):
        runs.append(None)
        if len(runs) % 2:
            raise KeyError

    async def main():
        cluster = await start_cluster(app, replay=False)

        async def two_runs():
            wanted = len(runs) + 2
            await cluster.until(lambda: len(runs) >= wanted)

        assert await our_cycles({"job": two_runs}) == {}

    run(main())


@pytest.mark.slow
def test_closed_refused_and_lost_connections_leave_no_reference_cycles():
    async def ask(address, request, group=GROUP):
        async with Client([address], group=group, seconds=1) as client:
            await request(client)

    async def main():
        cluster = await start_cluster(Service(Shop), replay=False)
        leader = (await cluster.leader()).settings.client_listen
        follower = (await cluster.followers())[0]

        clients = []  # An AsyncClient and its locks refer to each other; a program makes one, not one for each request.

        async def use_once(request):
            async with cluster.client() as client:
                clients.append(client)
                await request(client)

        async def lose_peer():
            cluster.partition([follower.id])
            await asyncio.sleep(15)
            cluster.heal()

        def refused(kind):
            return lambda client: fails(kind, client.propose(b"nonsense"))

        requests = {
            "client for one command": lambda: use_once(lambda client: client.call(Shop.add, "tea")),
            "client for one watch": lambda: use_once(partial(watch, seconds=0.5)),
            "client for one lock": lambda: use_once(hold),
            "client for one transaction": lambda: use_once(lambda client: client.transact(count_up)),
            "refused command": lambda: ask(leader, refused(ValueError)),
            "refused read": lambda: ask(leader, lambda client: fails(ValueError, client.read(b"nonsense"))),
            "sent to the leader": lambda: ask(follower.settings.client_listen, refused(ValueError)),
            "unknown group": lambda: ask(leader, refused(UnknownGroupError), "other"),
            "port for nodes": lambda: ask(follower.settings.listen, refused(NotServedError)),
            "closed port": lambda: ask(leader.replace("8021", "8022"), refused(NotServedError)),
            "lost peer": lose_peer,
        }
        assert await our_cycles(requests, settle=2, times=1) == {}

    run(main())
