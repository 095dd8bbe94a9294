"""A leader that does not apply what is committed gives way, but only to a voter that does."""

import asyncio
from contextlib import asynccontextmanager, suppress
from random import Random

import pytest
from host_cluster import Notebook
from virtual_hosts import client_address, play

from pyraft.host import Client, NotServedError


class Rows(Notebook):
    """Awaits a database, which needs `seconds` for a call and `seconds_each` for a request."""

    def __init__(self):
        super().__init__()
        self.is_down = False
        self.seconds = self.seconds_each = 0.0

    async def apply(self, requests):
        while self.is_down:
            await asyncio.sleep(0.1)
        await asyncio.sleep(self.seconds + self.seconds_each * len(requests))
        return super().apply(requests)


async def start(hosts, make=Rows):
    """Return the state machines by node. Node 1 leads."""
    hosts.make_notebook = make
    await hosts.start_all("main")
    await hosts.lead(1)
    await hosts.propose(1)
    await asyncio.sleep(1)
    return {id: hosts.notebooks[id, "main"] for id in hosts.founders}


@asynccontextmanager
async def writes(hosts, mean_seconds):
    async def write():
        random = Random(1)
        while True:
            with suppress(NotServedError):
                hosts.group(2).submit(b"x")
            await asyncio.sleep(random.uniform(0, 2 * mean_seconds))

    writer = hosts.on(2, write())
    yield
    assert writer.cancel()


@pytest.mark.parametrize(("down", "healthy"), [((1,), (2, 3)), ((1, 2), (3,)), ((1, 3), (2,))])
def test_a_client_is_served_while_the_database_of_the_leader_is_down(down, healthy, caplog):
    async def scenario(hosts):
        async def ask():
            async with Client(list(map(client_address, machines)), seconds=12) as client:
                return await client.propose(b"meanwhile"), await client.read(b"")

        machines = await start(hosts)
        term = hosts.group(1).term
        for id, machine in machines.items():
            machine.is_down = id in down
            await hosts.serve_clients(id, query=lambda _, one=machine: one.lines[-1])
        assert await hosts.on(2, ask()) == (b"2", b"meanwhile")
        assert hosts.group(1).leader in healthy
        assert hosts.group(1).term == term + 1
        machines[1].is_down = False
        assert await hosts.read(1) == [b"x", b"meanwhile"]

    play(scenario)
    assert caplog.text.count("entries have waited 6.0 s or more to be applied") == 1


@pytest.mark.parametrize("seconds", [4, 8])
@pytest.mark.slow
def test_a_leader_gives_way_if_only_its_calls_are_too_slow(seconds):
    async def scenario(hosts):
        (await start(hosts))[1].seconds = seconds
        async with writes(hosts, 0.3):
            await hosts.until(lambda: hosts.group(2).leader in (2, 3), 8)

    play(scenario)


@pytest.mark.slow
def test_a_leader_with_a_plain_apply_gives_way_while_applying_is_paused():
    async def scenario(hosts):
        await start(hosts, Notebook)
        hosts.group(1).driver._driven.pause_applying()  # as for a thread that saves or captures the state
        await hosts.propose(2)
        await hosts.until(lambda: hosts.group(2).leader in (2, 3), 7)

    play(scenario)


@pytest.mark.slow
def test_a_priority_brings_the_leadership_back_only_with_the_database_and_delays_no_later_transfer():
    async def scenario(hosts):
        machines = await start(hosts)
        await hosts.on(1, hosts.group(1).change(priorities={1: 5}))
        for _ in range(4):
            term, machines[1].is_down = hosts.group(2).term, True
            await hosts.propose(2)
            await hosts.until(lambda: hosts.group(2).leader in (2, 3), 7)
            await asyncio.sleep(10)
            assert hosts.group(2).term == term + 1
            machines[1].is_down = False
            await hosts.until(lambda: hosts.group(2).leader == 1, 60)

    play(scenario)


@pytest.mark.parametrize(("draining", "successor"), [((2,), 3), ((3,), 2), ((2, 3), 2)])
def test_a_draining_voter_takes_over_only_if_no_other_can(draining, successor):
    async def scenario(hosts):
        machines = await start(hosts)
        for id in draining:
            await hosts.on(id, hosts.hosts[id].drain())
        machines[1].is_down = True
        await hosts.propose(2)
        await hosts.until(lambda: hosts.group(2).leader in (2, 3), 7)
        assert hosts.group(2).leader == successor

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value", "mean_seconds"),
    [
        ("is_down", True, 0.5),
        ("is_down", True, 1000),
        ("seconds", 2.4, 0.5),
        ("seconds", 3.3, 0.5),
        ("seconds", 4.5, 2),
        ("seconds", 8, 0.5),
        ("seconds", 8, 10),
        ("seconds_each", 0.6, 0.5),
    ],
)
def test_the_leader_stays_if_all_members_are_equally_slow_or_down(name, value, mean_seconds):
    async def scenario(hosts):
        machines = await start(hosts)
        term = hosts.group(1).term
        for machine in machines.values():
            setattr(machine, name, value)
        async with writes(hosts, mean_seconds):
            await asyncio.sleep(60)
        for machine in reversed(machines.values()):  # the leader recovers last
            setattr(machine, name, 0)
            await asyncio.sleep(1)
        await asyncio.sleep(5)
        assert {(hosts.group(id).leader, hosts.group(id).term) for id in machines} == {(1, term)}

    play(scenario)


@pytest.mark.slow
def test_the_first_voter_whose_database_comes_back_takes_over():
    async def scenario(hosts):
        machines = await start(hosts)
        for machine in machines.values():
            machine.is_down = True
        hosts.group(2).submit(b"x")
        await asyncio.sleep(10)
        machines[3].is_down = False
        await hosts.until(lambda: hosts.group(2).leader == 3, 7)

    play(scenario)


def test_a_member_in_a_long_call_is_unhealthy_for_the_others_too():
    async def scenario(hosts):
        (await start(hosts))[2].seconds = 4
        await hosts.propose(1)
        await asyncio.sleep(3)
        assert hosts.group(2).why_unfit()
        assert hosts.group(1).why_unfit(2)
        await asyncio.sleep(1.5)
        assert not hosts.group(1).why_unfit(2)

    play(scenario)
