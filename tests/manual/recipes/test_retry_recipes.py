"""What the manual says about retrying a write holds when the first attempt has taken effect."""

import asyncio
import json
import threading
from itertools import count

import pytest
from client_ports import client_of, start_serving
from code_blocks import code_of
from printed_code import FASTAPI, load, shop
from virtual_hosts import play

from pyraft.host import BlockingHost, ClientNumber, GroupOptions, HostOptions, NotServedError, SessionExpiredError
from pyraft.service import LockLostError, Service, Table
from rafttest.service import run, start_cluster
from rafttest.virtual.connection import OUTSIDE

# -- a host


async def lose_the_answers(hosts, client):
    """Open the client's session. From then on, its requests arrive but it hears nothing."""
    await client.propose(b"first")
    hosts.network.cut |= {(id, OUTSIDE) for id in hosts.founders}


def heal(hosts):
    hosts.network.open(set(hosts.network.cut))


def test_second_call_of_a_client_is_a_new_request_despite_its_session():
    async def scenario(hosts):
        await start_serving(hosts)
        async with client_of(1, 2, 3) as client:
            await lose_the_answers(hosts, client)
            with pytest.raises(NotServedError) as raised:
                await client.propose(b"pay")
            assert raised.value.may_still_happen
            heal(hosts)
            await client.propose(b"pay")
        assert await hosts.read(2) == [b"first", b"pay", b"pay"]

    play(scenario)


@pytest.mark.parametrize(("number", "times"), [(1, 1), (2, 2)], ids=["same number", "next number"])
def test_retry_in_a_session_is_applied_once_only_with_the_same_client_number(number, times):
    async def scenario(hosts):
        await start_serving(hosts)
        session = await hosts.on(2, hosts.group(2).register_client())

        def pay(id, number):
            return hosts.on(id, hosts.group(id).propose(b"pay", client=ClientNumber(session, number)))

        hosts.network.cut |= {(1, 2), (3, 2)}
        with pytest.raises(NotServedError) as raised:
            await pay(2, 1)
        assert raised.value.may_still_happen
        heal(hosts)
        assert await hosts.serves(2)
        await pay(3, number)
        for id in hosts.founders:
            assert await hosts.read(id) == [b"pay"] * times

    play(scenario)


def test_only_call_of_a_client_was_applied_although_its_session_has_expired():
    async def scenario(hosts):
        await start_serving(hosts, GroupOptions(max_client_sessions=2))
        async with client_of(1, 2, 3) as client:
            await lose_the_answers(hosts, client)
            reply = client.propose(b"pay")
            await asyncio.sleep(1)
            for _ in range(2):
                await hosts.on(1, hosts.group(1).register_client())
            hosts.kill(1)
            hosts.network.open({(2, OUTSIDE), (3, OUTSIDE)})
            with pytest.raises(SessionExpiredError):
                await reply
        assert await hosts.read(2) == [b"first", b"pay"]

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("has_session", "expected"), [(True, b"5"), (False, b"10")])
def test_request_whose_future_was_cancelled_is_applied_again_unless_it_is_repeated_in_a_session(has_session, expected):
    counter = load(code_of("docs/host/guide.md", "counter.py"))
    applying, cancelled = threading.Event(), threading.Event()

    class Slow(counter.Counter):
        def apply(self, requests):
            applying.set()
            cancelled.wait(10)
            return super().apply(requests)

    with BlockingHost(HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, data_dir=None)) as host:
        group = host.open_group("names", Slow())
        more = {"client": ClientNumber(host.call(group.group.register_client()).result(), 1)} if has_session else {}
        reply = group.propose(b"5", **more)
        assert applying.wait(10)
        assert reply.cancel()
        cancelled.set()
        assert group.propose(b"5", **more).result() == expected


# -- a service


def test_earlier_transaction_of_a_block_stays_committed_when_the_fence_rejects_a_later_one():
    app, paid = Service(), Table("paid/", int)

    async def pay(tx, lock, name):
        tx.fence(lock)
        tx.set(paid, name, (await tx.get(paid, name) or 0) + 1)

    async def pay_both(between):
        async with app.lock("payroll", interrupt=False) as lock:
            await app.transact(pay, lock, "ada")
            await between()
            await app.transact(pay, lock, "bob")

    async def main():
        nodes = await start_cluster(app, replay=False)
        follower, _ = await nodes.followers()

        async def outage():
            nodes.partition([follower])
            await asyncio.sleep(30)
            nodes.heal()
            await asyncio.sleep(5)

        async def payments():
            return [await app.table(paid).get(name) for name in ("ada", "bob")]

        with pytest.raises(LockLostError) as raised:
            await follower.run(pay_both(outage))
        assert not raised.value.may_still_happen
        await follower.run(pay_both(lambda: asyncio.sleep(0)))
        assert await follower.run(payments()) == [2, 1]

    run(main())


@pytest.mark.slow
def test_command_that_its_caller_repeats_after_a_timeout_is_applied_twice():
    first = shop(1)

    async def main():
        leader = await (await start_cluster(first.app, replay=False)).leader()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.0015):
                await leader.call(first.Shop.add, "tea", 1)
        assert await leader.call(first.Shop.add, "tea", 1) == 2

    run(main())


@pytest.mark.slow
def test_transaction_that_its_caller_has_timed_out_can_still_commit():
    sales = Table("sales/", int)

    async def sell(tx):
        tx.set(sales, "tea", 1)

    async def main():
        node = await (await start_cluster(Service(), replay=False)).leader()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(node.transact(sell), 0.001)
        await asyncio.sleep(1)
        return await node.table(sales).get("tea")

    assert run(main()) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("is_idempotent", "sold"), [(True, 1), (False, 2)])
def test_route_that_answers_that_nothing_may_still_happen_can_be_retried_only_if_it_is_idempotent(is_idempotent, sold):
    pytest.importorskip("fastapi")
    data, ids = load(code_of(FASTAPI, "data.py")), count()
    web = load(code_of(FASTAPI, "shop.py"), ("from data import Order, place\n", ""), Order=data.Order, place=data.place)

    async def two_orders():
        order_id = "a" if is_idempotent else str(next(ids))
        await web.order(order_id, "tea")
        await asyncio.sleep(10)
        await web.order(f"{order_id}-gift", "cup")

    async def main():
        nodes = await start_cluster(web.app, replay=False)
        request = asyncio.create_task(nodes[1].run(two_orders()))
        await asyncio.sleep(1)
        nodes.partition([1])
        with pytest.raises(NotServedError) as raised:
            await request
        assert json.loads((await web.unavailable(None, raised.value)).body) == {"may_still_happen": False}
        await nodes[2].run(two_orders())
        assert (await nodes[2].table(data.products).get("tea")).sold == sold

    run(main())
