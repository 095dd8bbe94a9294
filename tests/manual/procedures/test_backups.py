"""What a backup has, and what a restore or a migration leaves when it fails."""

import asyncio
import math

import manual
import pytest
from deployment import LOGS, MACHINES, Deployment, Notes, simulate
from manual import records, refuse, run, succeed
from stopped_nodes import describe

from pyraft.host import BlockingHost, GroupOptions, HostOptions, NotServedError, RemovedError
from pyraft.host.backup import restore, save, verify
from pyraft.processes import free_ports

FOUNDER = ["--name", "new", "--node", "1", "1=10.0.1.1:9021"]


async def restored(cluster, file):
    """Return the notes of a cluster that begins with a backup."""
    new = Deployment(cluster.root / "new", cluster.random, cluster.network, cluster.log, cluster.machine, "new", 1)
    new.root.mkdir()
    new.plan({"g": [1]})
    restore(file, new.nodes[1].directory, cluster="new", node=1, founders=new.nodes[1].founders, log=new.log)
    await new.start(1)
    notes = await new.history(1, "g")
    new.kill(1)
    return notes


async def backed_up(cluster):
    await cluster.found({"g": [1]})
    await cluster.call(1, save(cluster.group(1, "g"), cluster.root / "backup"))
    cluster.kill(1)


@pytest.mark.slow
@pytest.mark.parametrize(("log", "machine"), list(zip(LOGS, MACHINES, strict=True)))
def test_backup_from_a_lagging_member_has_all_acknowledged_writes(log, machine, tmp_path):
    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3]})
        await asyncio.sleep(1)
        cluster.kill(3)
        await cluster.write("g", 5)
        await cluster.start(3)
        await cluster.call(3, save(cluster.group(3, "g"), tmp_path / "backup"))
        assert await restored(cluster, tmp_path / "backup") == [ack.note for ack in cluster.acks["g"]]

    simulate(scenario, tmp_path, log=log, machine=machine)


@pytest.mark.slow
def test_backup_from_an_isolated_leader_fails_unless_max_age_allows_stale_state(tmp_path):
    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3]})
        id, file = await cluster.leader("g"), tmp_path / "backup"
        group, known = cluster.group(id, "g"), await cluster.history(id, "g")
        cluster.isolate(id)
        await cluster.write("g")
        file.write_bytes(b"yesterday")
        with pytest.raises(NotServedError, match=r"max_age=math\.inf takes the state of this node"):
            await cluster.call(id, save(group, file))
        assert [path.read_bytes() for path in tmp_path.glob("backup*")] == [b"yesterday"]
        await cluster.call(id, save(group, file, max_age=math.inf))
        assert await restored(cluster, file) == known

    simulate(scenario, tmp_path)


@pytest.mark.slow
def test_unjoined_node_refuses_a_backup_and_a_removed_node_gives_only_a_stale_one(tmp_path):
    async def scenario(cluster):
        await cluster.found({"g": [1, 2, 3]})
        await cluster.start(cluster.add_node(["g"]))
        await cluster.call(1, cluster.group(1, "g").change(remove=[3]))
        await asyncio.sleep(5)
        with pytest.raises(NotServedError, match="has received nothing"):
            await cluster.call(4, save(cluster.group(4, "g"), tmp_path / "backup", max_age=math.inf))
        with pytest.raises(RemovedError):
            await cluster.call(3, save(cluster.group(3, "g"), tmp_path / "backup"))
        await cluster.call(3, save(cluster.group(3, "g"), tmp_path / "backup", max_age=math.inf))
        assert await restored(cluster, tmp_path / "backup") == [ack.note for ack in cluster.acks["g"]]

    simulate(scenario, tmp_path)


@pytest.mark.slow
def test_blocking_group_streams_a_valid_backup_until_its_host_closes(tmp_path):
    founders = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(2), 1)}
    options = [
        HostOptions(cluster="c", node=id, data_dir=None, founders=founders, tick_seconds=0.02) for id in founders
    ]
    patient = GroupOptions(request_seconds=60)
    with BlockingHost(options[0]) as one:
        group = one.open_group("g", Notes(None), options=patient)
        with BlockingHost(options[1]) as two:
            other = two.open_group("g", Notes(None), options=patient)
            index = int(other.propose(b"note").result().split()[1])
            (tmp_path / "backup").write_bytes(b"".join(group.backup()))
            assert verify(tmp_path / "backup").index >= index
        assert b'["note"]' in b"".join(group.backup(max_age=math.inf))
        begun = group.backup(max_age=math.inf)
        assert next(begun)
    with pytest.raises(NotServedError):
        next(begun)


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["--name", "new", "--node", "2", "1=a:1"], "node 2 is not among the initial members"),
        (["--name", "", "--node", "1", "1=a:1"], "expected a name"),
        (["--name", "new", "--node", "1", "1=a:1", "2=A:1"], "the same address"),
        (["--name", "new", "--node", "1", "1=a:1", "1=b:1"], "two addresses"),
        (["--name", "new", "--node", "1", "a:1"], "expected ID=HOST:PORT"),
        (["--name", "new", "--node", "1", "1=a:1", "0=b:1"], "expected the id of a node"),
        (["--name", "new", "--node", "c:1", "a:1,b:1"], "c:1 is not among the initial members"),
        (["--name", "new", "--node", "b:1", "b:1,a:1"], "only a:1 is restored"),
        (["--name", "new", "--node", "a:1", "1=a:1"], "node a:1 is not among the initial members"),
        (["--name", "new", "--node", "a:1", "a:1,2=b:1"], "expected ID=HOST:PORT"),
        (FOUNDER, "is damaged"),
    ],
)
def test_restore_with_invalid_arguments_or_a_damaged_backup_creates_no_directory(arguments, reason, tmp_path):
    simulate(backed_up, tmp_path)
    file = tmp_path / "backup"
    file.write_bytes(file.read_bytes().replace(b"shop-1", b"shop-?"))
    result = run(["pyraft", "restore", str(file), str(tmp_path / "new"), *arguments])
    assert (result.code, reason in result.text, (tmp_path / "new").exists()) == (1, True, False), result.text


@pytest.mark.parametrize("log", LOGS)
def test_restore_into_a_nodes_used_directory_is_refused_and_changes_no_record(log, tmp_path):
    simulate(backed_up, tmp_path, log=log)
    directory = tmp_path / "data-1"
    words = ["pyraft", "restore", str(tmp_path / "backup"), str(directory), "--log", log, "--name", "shop"]
    refuse([*words, "--node", "1", "1=10.0.0.1:9021"], directory, "holds groups already")


def test_each_restore_without_node_ids_gets_a_new_cluster_id(tmp_path):
    simulate(backed_up, tmp_path)
    for name in ("first", "second"):
        restore(tmp_path / "backup", tmp_path / name, cluster="new", node="a:1", founders=["b:1", "a:1"])
    first, second = (describe(tmp_path / name) for name in ("first", "second"))
    assert first.identity.cluster_id != second.identity.cluster_id
    assert list(first.groups[0].members.voters) == [first.identity.node]


def test_restore_accepts_arguments_with_tildes_quotes_spaces_and_mixed_case(tmp_path, monkeypatch):
    simulate(backed_up, tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    words = ["pyraft", "restore", "~/backup", '"~/new"', "--name", "new\r", "--node", " 1", "--log", "Segments"]
    succeed([*words, "1=a:1,", "2=b:1, 3 = c:1\r"])
    assert "cluster 'new'" in (text := succeed(["pyraft", "show", str(tmp_path / "new")]))
    assert "voters 1, 2, 3" in text


def test_migrate_log_keeps_unrelated_files_in_the_data_directory(tmp_path):
    simulate(backed_up, tmp_path)
    directory = tmp_path / "data-1"
    own = [directory / "raft.db.bak", directory / "raft.segments.tar"]
    for file in own:
        file.write_text("mine")
    succeed(["pyraft", "migrate-log", "--from", "sqlite", "--to", "segments", str(directory)])
    assert [file.read_text() for file in own] == ["mine"] * 2
    assert not (directory / "raft.db").exists()


def contents(directory):
    """Return the logs, without the numbers that are drawn."""
    found, logs, _ = records(directory)
    return found.identity.node, found.logs, logs


@pytest.mark.long
@pytest.mark.parametrize("log", [LOGS[0], *(pytest.param(log, marks=pytest.mark.extended) for log in LOGS[1:])])
@pytest.mark.parametrize("name", ["restore", "recover", "migrate-log"])
def test_restore_recover_and_migrate_log_can_be_rerun_after_a_kill_at_any_write(name, log, tmp_path):
    async def scenario(cluster):
        await cluster.found({"g": [1, 2], "h": [1, 2]})
        await cluster.call(1, save(cluster.group(1, "g"), tmp_path / "backup"))

    simulate(scenario, tmp_path, log=log)
    directory = tmp_path / ("new" if name == "restore" else "data-1")
    arguments, done = {
        "restore": ([tmp_path / "backup", directory, "--log", log, *FOUNDER], "holds groups already"),
        "recover": ([directory, "--group", "g", "--group", "h", "--yes"], "done"),
        "migrate-log": (["--from", log, "--to", LOGS[LOGS.index(log) - 1], directory], "it needs no migration"),
    }[name]
    words, images = ["pyraft", name, *map(str, arguments)], {}

    def look(count):
        image = tmp_path / f"image-{count}"
        manual.copy_now(directory, image)
        files = {(path.relative_to(image), path.is_file() and path.read_bytes()) for path in image.rglob("*")}
        images.setdefault(frozenset(one for one in files if not one[0].name.startswith("LOG")), image)

    assert manual.at_each_write(words, look).code == 0
    expected = contents(directory)
    assert len(images) > 2
    for image in images.values():
        manual.put_back(image, directory)
        result = run(words)
        assert result.code == 0 or done in result.text, f"{image.name}: {result.text}"
        assert contents(directory) == expected, image.name
