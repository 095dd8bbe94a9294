"""No fencing token or revision repeats after a volume rollback or a restore, even with a wrong clock."""

import asyncio
from dataclasses import replace

import pytest

from pyraft.admin import AdminClient
from pyraft.host import Group, Request
from pyraft.host.backup import restore, save
from pyraft.processes import free_ports
from pyraft.service import Service, Settings
from pyraft.service.calls.environment import WALL_CLOCK
from pyraft.service.server.token_floor import raise_floor
from pyraft.service.statemachine.machine import Machine, begin
from pyraft.service.statemachine.protocol_versions import LEVELS
from pyraft.service.store.state import StoreState
from rafttest.service import cluster as virtual
from rafttest.service import run, start_cluster
from rafttest.virtual.connection import OUTSIDE
from rafttest.virtual.network import directions_between
from tests.simulators.deployment.cluster import Replicas

TODAY = 1_800_000_000
YEAR = 365 * 86_400


@pytest.fixture
def clock(monkeypatch):
    """The seconds by which the wall clock of all virtual machines is ahead of the virtual time."""
    offset = [TODAY]
    monkeypatch.setattr(virtual._Loop, "_read_wall_clock", lambda loop: loop.now + offset[0])
    return offset


async def token(caller, name="import"):
    async with caller.lock(name) as lock:
        return lock.token


async def start_with(replicas, volumes):
    for replica, volume in zip(replicas, volumes, strict=True):
        replica.mount(volume.copy())
    for replica in replicas:
        await replica.restart()


@pytest.mark.slow
@pytest.mark.parametrize("asks", ["client", "node"])
@pytest.mark.parametrize(
    ("before", "after", "must_rise"),
    [(0, 0, True), (50 * YEAR, 50 * YEAR, True), (9000 * YEAR, 9000 * YEAR, True), (0, -YEAR, False)],
    ids=["right", "ahead", "beyond 53 bits", "behind"],
)
def test_rolling_all_volumes_back_twice_repeats_no_fencing_token(clock, asks, before, after, must_rise):
    async def main():
        replicas = Replicas(Service())
        await replicas.start()
        await replicas.leader()

        async def take():
            callers = [replicas.client()] * 3 if asks == "client" else replicas
            return sorted(await asyncio.gather(*(token(one, str(n)) for n, one in enumerate(callers))))

        await asyncio.sleep(10)
        tokens = await take()
        clock[0] = TODAY + before
        await start_with(replicas, [replica.volume for replica in replicas])
        tokens += await take()
        copies = [replica.volume.copy() for replica in replicas]
        tokens += await take()
        clock[0] = TODAY + after
        for _ in range(2):
            await start_with(replicas, copies)
            tokens += await take()
        replicas.check = lambda: None  # It would object to the entries that were lost.
        return tokens

    tokens = run(main())
    assert len(set(tokens)) == len(tokens)
    assert max(tokens) < 2**53
    assert tokens == sorted(tokens) or not must_rise


@pytest.mark.slow
def test_a_leader_change_raises_fencing_tokens_to_the_wall_clock_and_ends_no_watch(clock):
    async def main():
        nodes = await start_cluster(Service())
        client = nodes.client()
        first = await client.kv.set("a", 1)
        changes = aiter(client.kv.watch("", after=first - 1))
        assert (await anext(changes)).revision == first
        async with client.lock("held", ttl=60) as held:
            await asyncio.sleep(10)
            stopped_at = TODAY + asyncio.get_running_loop().time()
            await (await nodes.leader()).stop()
            assert await token(client) > stopped_at * 10**6 > held.token
        assert await client.kv.set("a", 2) == (await anext(changes)).revision == first + 1

    run(main())


@pytest.mark.parametrize("asks", ["client", "node"])
def test_a_lock_request_early_in_a_new_term_waits_for_a_token_above_the_terms_wall_clock_start_time(
    clock, monkeypatch, asks
):
    async def raise_floor_late(*arguments):
        await asyncio.sleep(3)
        await raise_floor(*arguments)

    async def main():
        nodes = await start_cluster(Service(), 1)
        await asyncio.sleep(10)
        await nodes[1].restart()
        assert await token(nodes.client() if asks == "client" else nodes[1]) > (TODAY + 10) * 10**6

    monkeypatch.setattr("pyraft.service.server.node.raise_floor", raise_floor_late)
    run(main())


@pytest.mark.slow
def test_a_follower_forwards_no_lock_request_before_the_token_floor_of_a_new_term(clock, monkeypatch):
    async def raise_floor_late(*arguments):
        await asyncio.sleep(3)
        await raise_floor(*arguments)

    async def main():
        nodes = await start_cluster(Service())
        await asyncio.sleep(10)
        successor = nodes[(await nodes.leader()).id % 3 + 1]
        asyncio.get_running_loop().net.cut |= directions_between([OUTSIDE], [successor.id])
        client = nodes.client(forward=True)
        await token(client)
        await successor.run(successor.node.group.transfer(successor.id))
        assert await token(client) > (TODAY + 10) * 10**6

    monkeypatch.setattr("pyraft.service.server.node.raise_floor", raise_floor_late)
    run(main())


@pytest.mark.slow
@pytest.mark.parametrize("asks", ["client", "node"])
@pytest.mark.parametrize("leaves", ["killed", "stopped"])
def test_a_repeated_lock_request_after_a_failover_gets_a_token_above_the_failovers_wall_clock_time(clock, asks, leaves):
    async def main():
        nodes = await start_cluster(Service())
        await asyncio.sleep(10)
        leader = await nodes.leader()
        callers = {str(id): nodes.client() if asks == "client" else nodes[id] for id in {1, 2, 3} - {leader.id}}
        # Each caller takes a lock before the leader changes, because a node sends repeated commands by a fast path.
        for name, caller in callers.items():
            await token(caller, name)
        await asyncio.sleep(10)
        left_at = TODAY + asyncio.get_running_loop().time()
        if leaves == "killed":
            leader.kill()
        else:
            await leader.stop()
        tokens = await asyncio.gather(*(token(caller, name) for name, caller in callers.items()))
        assert min(tokens) > left_at * 10**6

    run(main())


@pytest.mark.slow
def test_a_lock_request_pending_during_a_failover_gets_a_token_above_the_failovers_wall_clock_time(clock, monkeypatch):
    async def raise_floor_late(*arguments):
        await asyncio.sleep(3)
        await raise_floor(*arguments)

    async def main():
        replicas = Replicas(Service())
        await replicas.start()
        await asyncio.sleep(10)
        leader = await replicas.leader()
        follower = next(one for one in replicas if one is not leader)
        propose = Group.propose

        async def lose_leader_and_propose(group, request, **arguments):
            if request.startswith(for_tokens):
                leader.kill()
            return await propose(group, request, **arguments)

        methods = follower.node.machine.schema.by_head
        for_tokens = tuple(head for head, method in methods.items() if method.gives_token)
        monkeypatch.setattr(Group, "propose", lose_leader_and_propose)
        assert await token(follower) > (TODAY + 10) * 10**6
        assert not leader.is_up

    monkeypatch.setattr("pyraft.service.server.node.raise_floor", raise_floor_late)
    run(main())


@pytest.mark.slow
def test_a_token_exceeds_the_wall_clock_even_if_the_leader_dies_between_advancing_tokens_and_issuing_it(
    clock, monkeypatch
):
    async def main():
        replicas = Replicas(Service())
        await replicas.start()
        await asyncio.sleep(10)
        leader = await replicas.leader()
        follower = next(one for one in replicas if one is not leader)

        async def raise_floor_and_lose_leader(group, machine, term):
            await raise_floor(group, machine, term)
            if leader.is_up:
                leader.kill()
                while group.term == term or not group.leader:
                    await asyncio.sleep(0.01)

        async def raise_floor_late(*arguments):
            await asyncio.sleep(3)
            await raise_floor(*arguments)

        monkeypatch.setattr("pyraft.service.server.node.raise_floor", raise_floor_late)
        monkeypatch.setattr("pyraft.service.server.token_floor.raise_floor", raise_floor_and_lose_leader)
        assert await token(follower) > (TODAY + 10) * 10**6

    run(main())


def machine_at(level):
    machine = Machine(Service().schema)
    machine.apply([Request(1, 1, LEVELS.request(level)), Request(2, 1, begin("first", TODAY, 1))])
    return machine


def call(machine, method, *args):
    found = machine.schema.find(method)
    return found.result(machine.apply([Request(3, 1, found.encode(args, {}))])[0])


def next_token(machine, term, seconds):
    call(machine, StoreState.raise_floor, term, seconds * 10**6)
    return call(machine, StoreState.enqueue, "import", 1000, True)[0]


def copy_of(machine):
    copy = Machine(machine.schema)
    copy.install(machine.capture()())
    assert copy.digest() == machine.digest()
    return copy


def test_tokens_keep_rising_across_a_state_rollback_even_after_a_leaders_clock_was_decades_ahead():
    machine = machine_at(3)
    next_token(machine, 1, TODAY + 50 * YEAR)
    next_token(machine, 2, TODAY + 1)
    copy = copy_of(machine)
    lost = [next_token(machine, term, TODAY + 100 * term) for term in range(3, 9)]
    assert next_token(copy, 3, TODAY + 1000) > max(lost)


def test_tokens_rise_but_stay_near_the_wall_clock_when_leaders_with_clocks_decades_apart_alternate():
    machine = machine_at(3)
    tokens = [next_token(machine, term, TODAY * (term % 2)) for term in range(1, 200)]
    assert tokens == sorted(set(tokens))
    assert tokens[-1] < 1.1 * TODAY * 10**6


def test_fencing_tokens_jump_to_the_wall_clock_time_only_once_per_term_and_cluster_id():
    machine = machine_at(3)
    first = next_token(machine, 5, TODAY + 1)
    assert next_token(copy_of(machine), 5, TODAY + 2) == first + 1
    machine.apply([Request(4, 1, begin("second", TODAY + 3, 1))])
    assert next_token(machine, 5, TODAY + 4) == (TODAY + 4) * 10**6 + 1


@pytest.mark.slow
def test_restoring_a_backup_twice_with_a_lagging_clock_repeats_no_key_revision_or_fencing_token(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"

    async def serve(directory, seconds):
        WALL_CLOCK.set(lambda: seconds)
        settings = Settings(data_dir=tmp_path / directory, listen=address, client_listen="", tick_seconds=0.01)
        async with Service(settings=settings) as service:
            if directory == "first":
                await service.kv.set("a", 0)
                await save(service.node.group, tmp_path / "backup")
            return await service.kv.set("a", 1), await token(service)

    given = [asyncio.run(serve("first", TODAY))]
    for number in (1, 2):
        restore(tmp_path / "backup", tmp_path / str(number), cluster="pyraft", node=1, founders={1: address})
        given.append(asyncio.run(serve(str(number), TODAY - YEAR + 60 * number)))
    for numbers in zip(*given, strict=True):
        assert numbers[0] < numbers[1] < numbers[2]


def test_a_new_cluster_of_mixed_releases_begins_at_the_protocol_version_that_all_know(monkeypatch):
    make = Machine.__init__

    def make_older_once(machine, schema):
        make(machine, schema)
        machine.format_levels = replace(LEVELS, newest=2)
        monkeypatch.setattr(Machine, "__init__", make)

    async def main():
        nodes = await start_cluster(Service())
        await asyncio.sleep(5)
        assert [one.node.level for one in nodes] == [2, 2, 2]

    monkeypatch.setattr(virtual, "LEVELS", replace(LEVELS, newest=2))
    monkeypatch.setattr("pyraft.service.statemachine.protocol_versions.COMMON_LEVEL", 1)
    monkeypatch.setattr(Machine, "__init__", make_older_once)
    run(main())


@pytest.mark.slow
def test_status_reports_tokens_far_ahead_of_the_clock_as_a_hint_and_not_a_problem(tmp_path):
    peer, admin = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = Settings(data_dir=tmp_path, listen=peer, client_listen="", admin_listen=admin, tick_seconds=0.01)

    async def scenario():
        now = TODAY
        WALL_CLOCK.set(lambda: now)
        async with Service(settings=settings) as service, AdminClient([admin]) as client:
            await token(service)
            assert (await client.status()).hints == []
            now -= 7200
            status = await client.status()
            assert "ahead of its clock" in status.hints[0]
            assert status.problems == []

    asyncio.run(scenario())
