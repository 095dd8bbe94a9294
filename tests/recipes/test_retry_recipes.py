"""What the manual says about retrying a write holds when the first attempt has taken effect."""

import asyncio

import pytest
from client_ports import client_of, start_serving
from virtual_hosts import play

from pyraft.host import ClientNumber, GroupOptions, NotServedError, SessionExpiredError
from pyraft.service import LockLostError, Service, Table
from rafttest.service import run, start_cluster
from rafttest.virtual.connection import OUTSIDE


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
