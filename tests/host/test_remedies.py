"""Conditions that the manual attaches to its remedies for a host, each followed and ignored."""

import asyncio
import shutil
from contextlib import ExitStack, closing, suppress

import pytest
from durable_sums import KINDS, Sums
from real_hosts import Cluster, cluster, run
from virtual_hosts import address, play

from pyraft import Config, Peer, RawNode
from pyraft.host import DirectoryLockedError, GroupOptions, HostError
from pyraft.host.backup import restore, save
from pyraft.host.base.announcements import BEHIND
from pyraft.io import SqliteStorage
from raftpb import EntryType, decode_change

FEW = GroupOptions(snapshot_entries=10, catch_up_entries=2, slow_follower_bytes=0)

both_ways = pytest.mark.parametrize("is_followed", [True, False], ids=["followed", "ignored"])


class Counter:
    def __init__(self):
        self.count = 0

    def apply(self, requests):
        self.count += len(requests)
        return [b""] * len(requests)

    def capture(self):
        data = self.digest()
        return lambda: data

    def install(self, data):
        self.count = int(data)

    def digest(self):
        return b"%d" % self.count


@pytest.fixture
def sums(tmp_path):
    """Opens a durable state by the name of its directory, and first closes the one that was opened under that name."""
    opened = {}
    with ExitStack() as stack:

        def open_state(name, kind=Sums):
            if name in opened:
                opened[name].close()
            opened[name] = stack.enter_context(closing(kind(tmp_path / str(name))))
            return opened[name]

        yield open_state


async def start(hosts, id, machine, **options):
    host = await hosts.start(id, **options)
    await hosts.on(id, host.open_group("main", machine, options=FEW))
    hosts.notebooks[id, "main"] = machine
    machine.lines = []  # what `Hosts.read` returns
    return machine


async def stop(hosts, id):
    await hosts.on(id, hosts.hosts[id].close())
    hosts.kill(id)


async def write(hosts, count, id=1):
    assert await hosts.serves(id)
    for _ in range(count):
        await hosts.propose(id, b"a 1")


@pytest.mark.parametrize("founders", [[], None])
def test_nodes_that_a_change_waits_for_join_the_group_even_with_the_default_founders(founders):
    async def scenario(hosts):
        for id in range(1, 6):
            await hosts.start(id, "main")
        await hosts.lead(1)
        await hosts.on(1, hosts.group(1).change(add={4: address(4), 5: address(5)}))
        await hosts.open_group(4, "orders", founders=[4])
        await hosts.propose(4, b"first", "orders")
        orders = hosts.group(4, "orders")
        await hosts.on(4, orders.change(add={1: address(1), 2: address(2)}, wait=False))
        await hosts.until(lambda: all(orders.why_unfit(id) == "it has not opened the group" for id in (1, 2)))
        await hosts.until(lambda: BEHIND not in orders.announcements()[4])
        await asyncio.sleep(2 * hosts.latency)
        for id in (1, 2):
            await hosts.open_group(id, "orders", founders=founders)
        assert await hosts.serves(1, "orders")
        await hosts.propose(1, b"second", "orders")
        assert await hosts.read(4, "orders") == [b"first", b"second"]

    play(scenario)


@both_ways
def test_a_local_fault_loses_no_request_only_if_it_gets_no_error_reply(is_followed):
    class Unreachable(Counter):
        def apply(self, requests):
            if is_followed:
                raise ConnectionError
            return [b"error"] * len(requests)

    async def scenario(hosts):
        for id in (1, 2):
            await start(hosts, id, Counter())
        await start(hosts, 3, Unreachable())
        await hosts.lead(1)
        await write(hosts, 3)
        await asyncio.sleep(1)
        if not is_followed:
            await hosts.on(3, hosts.group(3).snapshot())
        hosts.kill(3)
        restarted = await start(hosts, 3, Counter())
        assert await hosts.serves(3)
        assert restarted.count == (3 if is_followed else 0)

    play(scenario)


@both_ways
def test_a_state_is_fetched_again_only_from_members_that_have_kept_up(sums, is_followed):
    async def scenario(hosts):
        for id in (1, 2, 3):
            await start(hosts, id, sums(id))
        await hosts.lead(1)
        await stop(hosts, 3)
        await write(hosts, 25)
        if is_followed:
            await start(hosts, 3, sums(3))
            assert await hosts.serves(3)
            for id in (1, 2):
                await stop(hosts, id)
                state = await start(hosts, id, sums(f"new-{id}"))
                assert await hosts.serves(id)
                assert state.sum("a") == 25
        else:
            for id in (1, 2):
                await stop(hosts, id)
            lagging = await start(hosts, 3, sums(3))
            starts = [asyncio.ensure_future(start(hosts, id, sums(f"new-{id}"))) for id in (1, 2)]
            assert not await hosts.serves(3)
            assert lagging.sum("a") == 0
            assert all(one.cancel() for one in starts)

    play(scenario)


@both_ways
def test_moving_a_refused_state_away_keeps_the_data_only_with_the_right_data_directory(sums, is_followed):
    async def scenario(hosts):
        await start(hosts, 1, sums(1))
        await write(hosts, 3)
        await stop(hosts, 1)
        right = hosts.disks.pop(1)
        with pytest.raises(ValueError, match="do not belong together"):
            await start(hosts, 1, sums(1))
        hosts.kill(1)
        if is_followed:
            hosts.disks[1] = right
        state = await start(hosts, 1, sums(1 if is_followed else "new"))
        assert await hosts.serves(1)
        assert state.sum("a") == (3 if is_followed else 0)

    play(scenario, size=1)


@both_ways
def test_a_request_that_rocksdb_refuses_counts_nothing_only_if_it_is_checked_first(sums, is_followed):
    pytest.importorskip("rocksdict")

    class Batches(KINDS["rocksdb"]):
        def apply_request(self, pairs, request):
            amounts = request.data.split()
            if is_followed and not all(amount.isdigit() for amount in amounts):
                return b"refused"
            for amount in amounts:
                if not amount.isdigit():
                    return b"refused"
                pairs.put(b"a", b"%d" % (self.sum("a") + int(amount)))
            return b"added"

    async def scenario(hosts):
        await start(hosts, 1, sums(1, Batches))
        assert await hosts.propose(1, b"5 one") == b"refused"
        assert await hosts.propose(1, b"5 1") == b"added"
        await stop(hosts, 1)
        restarted = await start(hosts, 1, sums(1, Batches))
        assert await hosts.serves(1)
        assert restarted.sum("a") == (6 if is_followed else 11)

    play(scenario, size=1)


async def start_replica(hosts, id, *, lists_itself=False):
    """Start a replica that adds whoever asks, and return its host."""
    hosts.founders = {}
    host = await hosts.start(id, "main", join=[address(one) for one in (1, 2, 3) if one != id or lists_itself])

    async def add(joiner, where):
        with suppress(HostError):
            await host.groups["main"].change(add={joiner: where})

    host.watch_joiners(lambda *joiner: asyncio.ensure_future(add(*joiner)))
    return host


@both_ways
def test_found_succeeds_only_if_join_leaves_out_the_node_itself(is_followed):
    async def scenario(hosts):
        first, *_ = [await start_replica(hosts, id, lists_itself=not is_followed) for id in (1, 2, 3)]
        assert await hosts.on(1, first.found()) == is_followed

    play(scenario)


@both_ways
def test_a_write_outlives_the_disk_of_the_first_replica_only_once_all_are_voters(is_followed):
    async def scenario(hosts):
        first, *_ = [await start_replica(hosts, id) for id in (1, 2, 3)]
        assert await hosts.on(1, first.found())
        if is_followed:
            await hosts.until(lambda: hosts.group(1).members.voters == {1, 2, 3})
        await hosts.propose(1, b"kept")
        hosts.kill(1)
        del hosts.disks[1]
        again = await start_replica(hosts, 1)
        assert await hosts.on(1, again.found()) != is_followed
        assert await hosts.serves(2)
        assert await hosts.read(2) == ([b"kept"] if is_followed else [])

    play(scenario)


@pytest.mark.slow
@pytest.mark.posix
@both_ways
def test_a_directory_that_is_put_back_keeps_all_writes_only_if_it_is_the_original(tmp_path, is_followed):
    async def scenario():
        cluster = Cluster(tmp_path)
        hosts = cluster.hosts
        try:
            for id in (1, 2, 3):
                await cluster.start(id, "main")
            group = hosts[1].groups["main"]
            await group.read()
            await group.transfer(1)
            for id in (2, 3):
                await hosts[id].groups["main"].read()
            await hosts.pop(3).close()
            shutil.copytree(tmp_path / "2", tmp_path / "copy")
            await group.propose(b"kept")
            await hosts.pop(1).close()
            (tmp_path / "2").rename(tmp_path / "original")
            await hosts[2].failure
            await hosts.pop(2).close()
            (tmp_path / ("original" if is_followed else "copy")).rename(tmp_path / "2")
            for id in (2, 3):
                await cluster.start(id, "main")
            await hosts[2].groups["main"].read()
            assert cluster.notebooks[2, "main"].lines == ([b"kept"] if is_followed else [])
        finally:
            for host in hosts.values():
                await host.close()

    run(scenario())


@pytest.mark.slow
@both_ways
def test_a_node_whose_directory_is_locked_keeps_its_writes_only_if_it_waits_for_that_directory(tmp_path, is_followed):
    async def scenario():
        async with cluster(tmp_path, "main", size=1) as first:
            await first.group(1).propose(b"first")
            with pytest.raises(DirectoryLockedError):
                await Cluster(tmp_path, size=1).start(1)
            if is_followed:
                await first.stop(1)
            async with cluster(tmp_path if is_followed else tmp_path / "other", "main", size=1) as second:
                await second.group(1).propose(b"second")
                assert second.notebooks[1, "main"].lines == ([b"first", b"second"] if is_followed else [b"second"])

    run(scenario())


@pytest.mark.slow
def test_the_writes_of_a_second_cluster_that_is_emptied_are_left_only_in_its_backup(tmp_path):
    async def scenario():
        async with cluster(tmp_path, "main", size=1, spare=1) as nodes:
            await nodes.group(1).propose(b"intended")
            await nodes.start(2, "main", founders={2: nodes.addresses[2]}, join=[])
            await nodes.group(2).propose(b"stray")
            await save(nodes.group(2), tmp_path / "backup")
            await nodes.stop(2)
            shutil.rmtree(tmp_path / "2")
            await nodes.start(2, "main")
            await nodes.group(1).change(add={2: nodes.addresses[2]})
            await nodes.group(2).read()
            assert [nodes.notebooks[id, "main"].lines for id in (1, 2)] == [[b"intended"]] * 2
        restored = Cluster(tmp_path / "restored", size=1)
        restore(tmp_path / "backup", restored.directory / "1", cluster="test", node=1, founders=restored.founders)
        async with await restored.start(1, "main"):
            await restored.group(1).read()
            assert restored.notebooks[1, "main"].lines == [b"stray"]

    run(scenario())


@both_ways
def test_a_new_raw_node_applies_each_entry_once_only_to_a_rebuilt_state(tmp_path, request, is_followed):
    storage, state = SqliteStorage(tmp_path / "node.db", create=True), []
    request.addfinalizer(storage.close)

    def drive(node):
        for _ in range(30):
            node.tick()
            while node.has_ready():
                ready = node.ready()
                storage.save(ready)
                for entry in ready.committed_entries:
                    if entry.type is not EntryType.EntryNormal:
                        node.apply_conf_change(decode_change(entry))
                    elif entry.data:
                        state.append(entry.data)
                node.advance()

    node = RawNode(Config(id=1, storage=storage))
    node.bootstrap([Peer(1)])
    drive(node)
    node.propose(b"x")
    drive(node)
    if is_followed:
        state.clear()
    drive(RawNode(Config(id=1, storage=storage)))
    assert state == [b"x"] * (1 if is_followed else 2)
