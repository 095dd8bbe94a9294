"""Backups of all groups: which sets are refused, and what an interrupted backup or restore leaves."""

import asyncio
import re
import shutil
from dataclasses import replace

import pytest
from deployment import LOGS, Deployment, Notes, simulate
from manual import at_each_write, copy_now, records, run, succeed
from stopped_nodes import describe

from pyraft.disk.interface import GroupRecord
from pyraft.host import DataDirectoryError, Host, HostOptions, MemoryLog, NotServedError
from pyraft.host.backup import restore_all, save_all, verify_all
from pyraft.host.conversion import write_groups
from pyraft.host.log.kinds import kind_in
from pyraft.processes import free_ports
from rafttest.virtual.host_machine import make_system
from rafttest.virtual.machine import VirtualMachine

LAYOUT = {"a": [1], "b": [1, 2], "c": [1, 2]}
FOUNDERS = {1: "10.0.0.1:9021", 2: "10.0.0.2:9021"}


@pytest.fixture(scope="module")
def sets(tmp_path_factory):
    """Two backups of one node, with writes between them."""
    root = tmp_path_factory.mktemp("sets")

    async def scenario(cluster):
        await cluster.found(LAYOUT)
        for day in ("monday", "tuesday"):
            await cluster.write("b")
            await cluster.call(1, save_all(cluster.nodes[1].host, root / day))

    simulate(scenario, root / "old")
    return root


def restoring(source, directory, *more):
    return ["pyraft", "restore", str(source), str(directory), "--name=shop", "--node=1", "1=10.0.0.1:9021", *more]


def swap(one, other):
    data = one.read_bytes()
    one.write_bytes(other.read_bytes())
    other.write_bytes(data)


def change(path, how):
    path.write_bytes(how(path.read_bytes()))


DAMAGE = {
    "b.backup is missing": lambda here, _: (here / "b.backup").unlink(),
    "d.backup is not in contents": lambda here, _: shutil.copy(here / "a.backup", here / "d.backup"),
    "b.backup is not the file": lambda here, _: swap(here / "b.backup", here / "c.backup"),
    "of another backup": lambda here, sets: shutil.copy(sets / "tuesday" / "b.backup", here),
    "c.backup is not the file": lambda here, _: change(here / "c.backup", lambda data: data[:-512]),
    "c.backup: machine/state is damaged": lambda here, _: change(
        here / "c.backup", lambda data: data.replace(b"shop-", b"shoe-")
    ),
    "contents.json is damaged": lambda here, _: change(here / "contents.json", lambda data: data[:-9]),
    "has no contents.json": lambda here, _: (here / "contents.json").unlink(),
}


@pytest.mark.parametrize("reason", DAMAGE)
def test_verify_and_restore_refuse_a_damaged_backup_set_and_create_no_directory(reason, sets, tmp_path):
    here = shutil.copytree(sets / "monday", tmp_path / "set")
    DAMAGE[reason](here, sets)
    for words in (["pyraft", "verify", str(here)], restoring(here, tmp_path / "new")):
        result = run(words)
        assert (result.code, reason in result.text) == (1, True), result.text
    assert not (tmp_path / "new").exists()


def test_backup_set_that_lacks_its_manifest_is_restored_if_the_unlisted_flag_is_given(sets, tmp_path):
    here = shutil.copytree(sets / "monday", tmp_path / "set")
    (here / "contents.json").unlink()
    assert "groups may be missing: 3 groups" in succeed(["pyraft", "verify", str(here), "--unlisted"])
    assert "restored 3 groups" in succeed(restoring(here, tmp_path / "new", "--unlisted"))
    shutil.copy(sets / "tuesday" / "b.backup", here / "d.backup")
    assert "of the same group" in run(restoring(here, tmp_path / "other", "--unlisted")).text


@pytest.mark.slow
def test_restore_with_keep_voters_preserves_the_voters_of_each_group(sets, tmp_path):
    assert "had the voter 2" in run(restoring(sets / "monday", tmp_path / "data-1", "--keep-voters")).text
    steps = []

    async def scenario(cluster: Deployment):
        cluster.plan(LAYOUT)
        cluster.written = 100
        for id, node in cluster.nodes.items():
            new = {"cluster": "shop", "node": id, "founders": FOUNDERS, "keep_voters": True, "log": node.log}
            got = restore_all(sets / "monday", node.directory, **new, progress=lambda *step: steps.append(step))
            assert [backup.group for backup in got] == node.groups
        await cluster.start(1, 2)
        for name, voters in LAYOUT.items():
            assert (await cluster.settled(name)).voters == {*voters}
        assert (await cluster.history(2, "b"))[:3] == [b"shop-3", b"shop-4", b"shop-7"]

    simulate(scenario, tmp_path)
    assert steps == [(done, 6) for done in range(1, 7)] * 2


@pytest.mark.slow
def test_node_that_does_not_vote_in_a_restored_group_waits_to_be_added_and_never_bootstraps_it(sets, tmp_path):
    async def scenario(cluster):
        cluster.plan({"a": [1, 2, 3], "b": [1, 2]})  # Node 3 votes in no group of the backup.
        cluster.layout["a"] = [2]  # The group began on node 2, and had moved to node 1.
        cluster.written = 100
        for id, node in cluster.nodes.items():
            new = {"cluster": "shop", "node": id, "founders": node.founders, "keep_voters": True, "log": node.log}
            restore_all(sets / "monday", node.directory, **new)
        await cluster.start(1, 2, 3)
        await asyncio.sleep(10)
        assert not await cluster.begin_write(2, "a")
        await cluster.call(1, cluster.group(1, "a").change(add={id: cluster.address(id) for id in (2, 3)}))
        await cluster.check("a", [])
        assert (await cluster.history(3, "a"))[0] == b"shop-1"

    simulate(scenario, tmp_path)


@pytest.mark.slow
def test_group_that_was_restored_on_other_nodes_does_not_keep_a_removed_node_from_being_refused(sets, tmp_path):
    async def scenario(cluster):
        cluster.plan(LAYOUT)
        for id, node in cluster.nodes.items():
            restore_all(sets / "monday", node.directory, cluster="shop", node=id, founders=FOUNDERS, keep_voters=True)
        await cluster.start(1, 2)
        new = cluster.add_node("bc", via=[2])
        await cluster.start(new)
        for name in "bc":
            await cluster.call(2, cluster.group(2, name).change(learners={new: cluster.address(new)}))
            await cluster.call(2, cluster.group(2, name).change(remove=[new]))
        await asyncio.sleep(60)
        assert [*await cluster.call(new, cluster.nodes[new].host.find_refusals())] == [cluster.address(2)]

    simulate(scenario, tmp_path)


def restored_node(cluster, sets, id, log=""):
    """Restore a node of three with the voters kept, and return its options. Node 3 votes in no group."""
    cluster.plan({"a": [1, 2, 3]})
    node = cluster.nodes[id]
    restore_all(
        sets / "monday", node.directory, cluster="shop", node=id, founders=node.founders, keep_voters=True, log=log
    )
    return node


async def start_with(cluster, node, store):
    """Start and stop a host with this store. Return the id of its cluster."""

    async def work():
        async with await Host.open(cluster.options_of(node), store=store, system=make_system(node.vm, 0)) as host:
            return host.cluster_id

    node.vm = VirtualMachine(cluster.network, node.machine)
    node.vm.start()
    return await cluster.call(node.id, work())


@pytest.mark.slow
@pytest.mark.parametrize("log", ["", *LOGS])
def test_restored_directory_refuses_an_empty_custom_store_and_keeps_its_data(log, sets, tmp_path):
    async def scenario(cluster):
        node = restored_node(cluster, sets, 1, log)
        node.log = log
        with pytest.raises(DataDirectoryError) as caught:
            await start_with(cluster, node, MemoryLog(cluster="shop", cluster_id="own", node=1))
        assert caught.value.way_out.startswith("If this node has never run since the restore, call `Host.open` without")
        await cluster.start(1)
        assert await cluster.history(1, "a") == [b"shop-1", b"shop-2"]

    simulate(scenario, tmp_path)


def store_with_a_group(cluster_id):
    store = MemoryLog(cluster="shop", cluster_id=cluster_id, node=1)
    store.commit([GroupRecord(7, "notes", 1)])
    return store


@pytest.mark.parametrize("log", ["segments", "sqlite"])
def test_restored_directory_refuses_a_custom_store_of_another_cluster(log, sets, tmp_path):
    async def scenario(cluster):
        node = restored_node(cluster, sets, 1, log)
        with pytest.raises(DataDirectoryError, match="belongs to another cluster") as caught:
            await start_with(cluster, node, store_with_a_group("own"))
        for name in re.search(r"move (\S+) and (\S+) out", caught.value.way_out).groups():
            (node.directory / name).rename(tmp_path / name)
        assert await start_with(cluster, node, store_with_a_group("own")) == "own"

    simulate(scenario, tmp_path)


def test_restored_directory_accepts_a_custom_store_with_groups_of_the_restored_cluster(sets, tmp_path):
    async def scenario(cluster):
        node = restored_node(cluster, sets, 1)
        restored = describe(node.directory).identity.cluster_id
        assert await start_with(cluster, node, store_with_a_group(restored)) == restored

    simulate(scenario, tmp_path)


@pytest.mark.parametrize("id", [3, 1], ids=["it only waits for groups", "it is damaged"])
def test_empty_custom_store_is_refused_beside_a_restored_log_that_shows_no_data(id, sets, tmp_path):
    async def scenario(cluster):
        node = restored_node(cluster, sets, id, "sqlite")
        if id == 1:
            (node.directory / "raft.db").write_bytes(b"no database" * 100)
        with pytest.raises(DataDirectoryError, match="the node was given the empty store"):
            await start_with(cluster, node, MemoryLog(cluster="shop", cluster_id="own", node=id))

    simulate(scenario, tmp_path)


@pytest.mark.parametrize("left", ["raft.mark", "raft.db"], ids=["the log was deleted", "the file is the store's"])
def test_empty_custom_store_starts_in_a_directory_without_a_built_in_log(left, tmp_path):
    async def scenario(cluster):
        cluster.plan({"a": [1]})
        node = cluster.nodes[1]
        node.directory.mkdir(parents=True, exist_ok=True)
        (node.directory / left).write_bytes(b"some bytes")
        assert await start_with(cluster, node, MemoryLog(cluster="shop", cluster_id="own", node=1)) == "own"

    simulate(scenario, tmp_path)


def test_node_without_groups_may_pass_its_own_converted_log_as_the_store(tmp_path):
    async def scenario(cluster):
        cluster.plan({"a": [1, 2]})
        node = cluster.nodes[2]
        options = replace(cluster.options_of(node), log="")
        write_groups(options, {"a": (Notes(None), [1])}, cluster_id="c" * 32)  # Like a restore of 0.16: no group.
        store = kind_in(node.directory).open(node.directory, cluster="shop", cluster_id="", node=2)
        assert not store.groups
        assert await start_with(cluster, node, store) == "c" * 32

    simulate(scenario, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("log", LOGS)
def test_first_start_keeps_the_records_of_other_groups_with_any_log_backend(log, sets, tmp_path):
    async def scenario(cluster):
        node = restored_node(cluster, sets, 2)
        node.log, node.groups = log, []
        await cluster.start(2)
        cluster.kill(2)
        return {group.record.name: bool(group.record.founding) for group in describe(node.directory).groups}

    assert simulate(scenario, tmp_path) == {"a": False, "b": True, "c": True}


def test_recovery_of_a_restored_directory_skips_the_groups_of_other_nodes(sets, tmp_path):
    restore_all(sets / "monday", tmp_path, cluster="shop", node=2, founders=FOUNDERS, keep_voters=True)
    report = succeed(["pyraft", "recover", str(tmp_path), "--yes"])
    assert [name for name in LAYOUT if f"group {name}: this node is the only voter" in report] == ["b", "c"]


def test_nodes_restored_from_different_backups_get_different_cluster_ids(sets, tmp_path):
    async def scenario(cluster):
        cluster.plan(dict.fromkeys(LAYOUT, (1, 2)))
        for id, day in ((1, "monday"), (2, "tuesday")):
            node = cluster.nodes[id]
            restore_all(sets / day, node.directory, cluster="shop", node=id, founders=FOUNDERS, log=node.log)
        await cluster.start(1, 2)
        assert cluster.nodes[1].host.cluster_id != cluster.nodes[2].host.cluster_id

    simulate(scenario, tmp_path)


@pytest.mark.slow
def test_a_backup_replaces_the_one_before_only_when_it_is_complete(sets, tmp_path):
    here = shutil.copytree(sets / "monday", tmp_path / "set")
    before = verify_all(here)

    async def scenario(cluster):
        await cluster.found({"a": [1], "b": [1, 2]})
        await cluster.write("a")
        cluster.kill(2)
        with pytest.raises(NotServedError):
            await cluster.call(1, save_all(cluster.nodes[1].host, here))
        assert verify_all(here) == before
        await cluster.start(2)
        await cluster.write("b")
        await cluster.call(1, save_all(cluster.nodes[1].host, here))

    simulate(scenario, tmp_path / "nodes")
    assert [backup.group for backup in verify_all(here)] == ["a", "b"]
    assert sorted(path.name for path in here.iterdir()) == ["a.backup", "b.backup", "c.backup.old", "contents.json"]


@pytest.mark.slow
@pytest.mark.parametrize("log", [LOGS[0], *(pytest.param(log, marks=pytest.mark.long) for log in LOGS[1:])])
def test_node_refuses_to_start_on_an_unfinished_restore(log, sets, tmp_path):
    directory, images = tmp_path / "new", {}

    def look(count):
        names = frozenset(
            path.relative_to(directory) for path in directory.rglob("*") if path.is_file() and path.stat().st_size
        )
        outer = frozenset(name for name in names if len(name.parts) == 1 and name.name != "raft.lock")
        key = (outer, frozenset(name.parts[:2] for name in names if name.parts[0] == "snapshots"))
        if any(key) and key not in images:
            copy_now(directory, images.setdefault(key, tmp_path / f"image-{count}"))

    async def start(image):
        await (
            await Host.open(
                HostOptions(
                    cluster="shop", node=1, founders={1: f"127.0.0.1:{free_ports(1)[0]}"}, data_dir=image, log=log
                )
            )
        ).close()

    assert at_each_write(restoring(sets / "monday", directory, f"--log={log}"), look).code == 0
    whole = records(directory)[1]
    assert len(images) >= 6
    for image in images.values():
        if not (image / "raft.mark").exists():
            with pytest.raises(DataDirectoryError, match="Run the restore again"):
                asyncio.run(start(image))
            succeed(restoring(sets / "monday", image, f"--log={log}"))
        assert records(image)[1] == whole
