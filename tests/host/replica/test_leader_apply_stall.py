"""A leader whose `apply` stalls transfers leadership to a healthy voter, unless any leader would stall too."""

import asyncio
from contextlib import asynccontextmanager, suppress
from random import Random
from types import SimpleNamespace

import pytest
from host_cluster import Notebook
from virtual_hosts import address, client_address, play

from pyraft.host import Client, GroupOptions, NotServedError

SHORT_LOG = GroupOptions(catch_up_entries=0)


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


class Copied(Notebook):
    """Needs `capture_seconds` in a thread for a capture."""

    captures_in_thread = True
    captures = 0
    capture_seconds = 0.0

    def capture(self):
        self.captures += 1
        asyncio.get_running_loop().spend(self.capture_seconds)
        return super().capture()


class CopiedRows(Rows, Copied):
    pass


class Stored(Copied):
    """A durable state machine that needs `save_seconds` for a commit, and is empty after a restart."""

    save_seconds = 0.0
    failing_copies = 0
    _saved = b""

    def saved(self):
        return self._saved

    def save(self, saved):
        asyncio.get_running_loop().spend(self.save_seconds)
        self._saved = saved

    def sync(self):
        pass

    def capture(self):
        data = super().capture()()

        def write(writer):
            if self.failing_copies:
                self.failing_copies -= 1
                raise OSError("the disk is busy")
            with writer.open("lines") as file:
                file.write(data)

        return SimpleNamespace(write=write, close=lambda: None)

    def install_files(self, reader):
        self.install(reader.read("lines"))
        self._saved = reader.saved


async def start(hosts, make=Rows, options=None):
    """Return the state machines by node. Node 1 leads."""
    hosts.make_notebook = make
    await hosts.start_all("main", options=options)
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
def test_a_leader_hands_over_if_it_is_the_only_member_with_a_slow_apply(seconds):
    async def scenario(hosts):
        (await start(hosts))[1].seconds = seconds
        async with writes(hosts, 0.3):
            await hosts.until(lambda: hosts.group(2).leader in (2, 3), 8)

    play(scenario)


@pytest.mark.slow
def test_a_leader_hands_over_during_a_long_snapshot_capture_that_no_member_needs():
    async def scenario(hosts):
        (await start(hosts, Copied))[1].capture_seconds = 20
        snapshot = hosts.on(1, hosts.group(1).snapshot())
        await asyncio.sleep(0.5)
        await hosts.propose(2)
        await hosts.until(lambda: hosts.group(2).leader in (2, 3), 7)
        await snapshot

    play(scenario)


@pytest.mark.slow
def test_a_leader_hands_over_during_a_long_save():
    async def scenario(hosts):
        (await start(hosts, Stored))[1].save_seconds = 20
        async with writes(hosts, 0.3):
            await hosts.until(lambda: hosts.group(2).leader in (2, 3), 9)

    play(scenario)


@pytest.mark.slow
def test_clients_can_read_after_leadership_is_transferred_from_a_node_stuck_in_taking_a_snapshot():
    async def scenario(hosts):
        async def read():
            async with Client(list(map(client_address, machines)), seconds=12) as client:
                return await client.read(b"")

        machines = await start(hosts, Copied)
        for id in machines:
            await hosts.serve_clients(id, query=lambda _: b"row")
        machines[1].capture_seconds = 20
        snapshot = hosts.on(1, hosts.group(1).snapshot())
        await asyncio.sleep(1)
        assert await hosts.on(1, hosts.group(1).transfer()) in (2, 3)
        assert await hosts.on(2, read()) == b"row"
        assert not snapshot.done()
        await snapshot

    play(scenario)


async def compact(hosts, machines):
    """Drop the logs of `machines`, whose captures take 9 s from then on."""
    for id, machine in machines.items():
        await hosts.read(id)
        await hosts.on(id, hosts.group(id).snapshot())
        machine.captures, machine.capture_seconds = 0, 9


@pytest.mark.slow
@pytest.mark.parametrize("make", [Copied, Stored, CopiedRows])
def test_leader_keeps_the_leadership_during_one_slow_snapshot_capture_for_a_new_member(make):
    async def scenario(hosts):
        machines = await start(hosts, make, SHORT_LOG)
        term = hosts.group(1).term
        await compact(hosts, machines)
        for machine in machines.values():
            machine.seconds_each = 0.1  # `Rows` needs one long call for what was committed during the capture.
        await hosts.start(4, "main")
        async with writes(hosts, 0.25):
            await hosts.on(2, hosts.group(2).change(add={4: address(4)}, seconds=30))
            await asyncio.sleep(15)
        assert (hosts.group(2).leader, hosts.group(2).term) == (1, term)
        assert [machine.captures for machine in machines.values()] == [1, 0, 0]

    play(scenario)


@pytest.mark.slow
def test_a_leader_whose_database_is_down_hands_over_although_a_new_member_needs_its_snapshot():
    async def scenario(hosts):
        machines = await start(hosts, CopiedRows, SHORT_LOG)
        await compact(hosts, machines)
        adding = hosts.on(2, hosts.group(2).change(add={4: address(4)}, seconds=60))
        await asyncio.sleep(2)
        machines[1].is_down = True
        async with writes(hosts, 0.25):
            await asyncio.sleep(0.6)
            await hosts.start(4, "main")
            await hosts.until(lambda: hosts.group(2).leader in (2, 3), 9)
        assert machines[1].captures == 0
        machines[1].is_down = False
        adding.cancel()

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("failures", [0, 1])
def test_leader_keeps_the_leadership_while_it_copies_its_on_disk_state_for_a_member_that_was_down(failures):
    async def scenario(hosts):
        machines = await start(hosts, Stored, SHORT_LOG)
        term = hosts.group(1).term
        hosts.kill(3)
        down, restarted = machines.pop(3), Stored()
        restarted.lines, restarted._saved = down.lines, down._saved
        hosts.make_notebook = lambda: restarted
        await hosts.propose(1)
        await asyncio.sleep(3)
        await compact(hosts, machines)
        machines[1].failing_copies = failures
        async with writes(hosts, 0.25):
            await hosts.start(3, "main")
            assert await hosts.serves(3)
            assert (hosts.group(2).leader, hosts.group(2).term, machines[1].captures) == (1, term, 1 + failures)
            machines[1].save_seconds = 20
            await hosts.until(lambda: hosts.group(2).leader in (2, 3), 9)

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("bursts", [(16, 16), (12, 18)])
def test_leader_keeps_the_leadership_while_equally_slow_members_apply_a_backlog(bursts):
    async def scenario(hosts):
        async def write():
            for count in bursts:
                for _ in range(count):
                    hosts.group(1).submit(bytes(260_000))  # A call takes four of these.
                    await asyncio.sleep(0.001)
                await asyncio.sleep(0.4)

        for machine in (await start(hosts)).values():
            machine.seconds_each = 0.25
        term = hosts.group(1).term
        await hosts.on(1, write())
        await asyncio.sleep(12)
        assert (hosts.group(2).leader, hosts.group(2).term) == (1, term)

    play(scenario)


@pytest.mark.slow
def test_a_preferred_leader_hands_over_on_each_database_outage_and_returns_after_recovery():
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
def test_stalled_leader_hands_over_to_a_draining_voter_only_if_all_other_voters_are_draining(draining, successor):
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
def test_leader_keeps_the_leadership_if_the_state_machines_of_all_members_are_equally_slow_or_down(
    name, value, mean_seconds
):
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
def test_after_an_outage_of_all_members_databases_the_first_voter_to_recover_becomes_leader():
    async def scenario(hosts):
        machines = await start(hosts)
        for machine in machines.values():
            machine.is_down = True
        hosts.group(2).submit(b"x")
        await asyncio.sleep(10)
        machines[3].is_down = False
        await hosts.until(lambda: hosts.group(2).leader == 3, 7)

    play(scenario)


def test_a_member_in_a_long_apply_call_is_seen_as_unhealthy_by_itself_and_the_leader():
    async def scenario(hosts):
        (await start(hosts))[2].seconds = 4
        await hosts.propose(1)
        await asyncio.sleep(3)
        assert hosts.group(2).why_unfit()
        assert hosts.group(1).why_unfit(2)
        await asyncio.sleep(1.5)
        assert not hosts.group(1).why_unfit(2)

    play(scenario)
