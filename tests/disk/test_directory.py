"""Data and state directories: refusing to open one changes no file, and lost files are detected."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from disk_setup import PLACES, entries, group, killed, reopened, scratch
from durable_sums import KINDS, Kind
from real_hosts import TICK, free_addresses, run
from stopped_nodes import describe
from waiting import until

from pyraft.disk import watch
from pyraft.disk.directory import DATA
from pyraft.disk.identity import cluster_id
from pyraft.disk.interface import LogStore, Write
from pyraft.host import DataDirectoryError, GroupError, GroupOptions, Host, HostOptions, NotServedError, Request
from pyraft.host.log.kinds import find_kind
from pyraft.host.log.memory import MemoryLog
from pyraft.host.log.segments import store as segments
from raftpb import Entry, EntryType

LOGS = [kind for kind in DATA if kind in PLACES]
NEWEST = {"sqlite": "raft.db-wal", "segments": "raft.segments/*.log", "rocksdb": "raft.rocksdb/*.log"}
OLDER = {"sqlite": "raft.db", "segments": "raft.segments/*.log", "rocksdb": "raft.rocksdb/*.sst"}


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    with scratch() as home:
        yield home


@pytest.fixture(params=LOGS)
def log(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(params=list(KINDS))
def kind(request: pytest.FixtureRequest) -> Kind:
    return KINDS[request.param]


def files(directory: Path) -> dict[Path, bytes]:
    """All files but the lock, and SQLite's index, which it builds from the write-ahead log."""
    found = (file for file in directory.rglob("*") if file.is_file())
    return {file: file.read_bytes() for file in found if file.name != "raft.lock" and not file.name.endswith("-shm")}


def write(store: LogStore, index: int) -> None:
    store.maintain()
    store.commit([Write(1, [Entry(EntryType.EntryNormal, 1, index, b"value-%03d" % index)])])


def filled(log: str, directory: Path) -> LogStore:
    """An open log whose first entries an earlier process has written."""
    with closing(PLACES[log](directory).open()) as store:
        store.commit([group(1), Write(1, entries(1, 2))])
    store = PLACES[log](directory).open()
    for index in range(3, 11):
        write(store, index)
    return store


def options(directory: Path, log: str = "sqlite") -> HostOptions:
    founders = dict(enumerate(free_addresses(1), 1))
    return HostOptions(cluster="c", node=1, founders=founders, data_dir=directory, log=log, tick_seconds=TICK)


# -- refusals


def flip(file: Path, text: bytes) -> None:
    data = file.read_bytes()
    assert text in data
    file.write_bytes(data.replace(text, b"?" + text[1:], 1))


SPOILED: dict[str, Callable[[Path, str], object]] = {
    "a bit in the middle": lambda node, log: flip(max(node.glob(NEWEST[log])), b"value-005"),
    "the older file is gone": lambda node, log: min(node.glob(OLDER[log])).unlink(),
    "the newest file is gone": lambda node, log: max(node.glob(NEWEST[log])).unlink(),
    "the mark is gone": lambda node, log: (node / "raft.mark").unlink(),
}


@pytest.mark.parametrize("spoil", SPOILED.values(), ids=SPOILED)
def test_refusing_a_damaged_log_changes_no_file(tmp_path: Path, log: str, spoil) -> None:
    with closing(filled(log, tmp_path / "live")):
        node = killed(tmp_path / "live", tmp_path / "node")
    spoil(node, log)
    before = files(node)
    starts = [PLACES[other](node).open for other in LOGS]
    for command in (*starts, lambda: find_kind(log).open_offline(node), lambda: describe(node)):
        with pytest.raises(DataDirectoryError):
            command()
        assert files(node) == before


def test_refusing_the_directory_of_another_node_changes_no_file(tmp_path: Path, log: str) -> None:
    with closing(filled(log, tmp_path / "live")):
        node = killed(tmp_path / "live", tmp_path / "node")
    before = files(node)
    with pytest.raises(DataDirectoryError, match="belongs to node 1"):
        find_kind(log).open(node, cluster="cluster", cluster_id="id", node=2)
    assert files(node) == before


@pytest.mark.slow
def test_refusing_a_durable_state_without_its_log_changes_no_state_file(tmp_path: Path, kind: Kind) -> None:
    """A node has lost its Raft log, and its state machine's database has a damaged write-ahead log. The node must
    refuse to open the group, and leave every file of that database as it was.
    """
    with closing(kind(tmp_path / "live")) as sums:

        async def first_life() -> None:
            async with await Host.open(options(tmp_path / "lost")) as host:
                group = await host.open_group("sums", sums)
                for number in range(5):
                    await group.propose(b"name-%d 1" % number)
                    await group.driver.applier.owner.save()

        run(first_life())
        state = killed(tmp_path / "live", tmp_path / "state")
    flip(max([*state.glob("*-wal"), *state.glob("*/*.log")]), b"name-2")
    before = files(state)

    async def second_life() -> None:
        with closing(kind(state)) as sums:
            async with await Host.open(options(tmp_path / "new")) as host:
                with pytest.raises(ValueError, match=r"do not belong together.*under a new id"):
                    await host.open_group("sums", sums)

    run(second_life())
    assert files(state) == before


def test_durable_state_without_its_main_database_file_is_refused_and_left_unchanged(tmp_path: Path, kind: Kind) -> None:
    with closing(kind(tmp_path / "live")) as sums:
        sums.apply([Request(1, 1, b"a 1")])
        sums.save(b"1")
        state = killed(tmp_path / "live", tmp_path / "state")
    max([*state.glob("*.db"), *state.glob("*/CURRENT")]).unlink()
    before = files(state)
    with pytest.raises(DataDirectoryError, match=r"is missing.*move the directory of this state"):
        kind(state)
    assert files(state) == before


def test_a_state_directory_locked_by_another_process_is_refused_and_left_unchanged(tmp_path: Path, kind: Kind) -> None:
    source = (
        "import fcntl, os, sys; fcntl.flock(os.open(sys.argv[1], os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB); "
        "print(flush=True); sys.stdin.read()"
    )
    command = [sys.executable, "-c", source, tmp_path]
    with closing(kind(tmp_path)):
        assert b"BlockingIOError" in subprocess.run(command, input=b"", capture_output=True, check=False).stderr
    (tmp_path / "arriving.db").write_text("half")
    before = files(tmp_path)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout.readline() == b"\n"
        with pytest.raises(DataDirectoryError, match="locked by another process"):
            kind(tmp_path)
    assert files(tmp_path) == before


def test_durable_state_with_a_corrupt_database_file_is_refused_and_left_unchanged(tmp_path: Path, kind: Kind) -> None:
    with closing(kind(tmp_path / "live")) as sums:
        sums.apply([Request(1, 1, b"a 1")])
        sums.save(b"1")
        sums.sync()
    with closing(kind(tmp_path / "live")) as sums:
        sums.apply([Request(2, 1, b"a 1")])
        sums.save(b"2")
        state = killed(tmp_path / "live", tmp_path / "state")
    max([*state.glob("*.db"), *state.glob("*/*.sst")]).write_bytes(b"text" * 3000)
    before = files(state)
    with pytest.raises(DataDirectoryError, match=r"is damaged.*move the directory of this state"):
        kind(state)
    assert files(state) == before


@pytest.mark.slow
def test_forked_child_does_not_keep_the_state_directory_locked_after_its_parent_exits(tmp_path: Path) -> None:
    source = """if True:
        import os, pathlib, sys
        from pyraft.host.machines.directory import StateDirectory
        StateDirectory(pathlib.Path(sys.argv[1]))
        if os.fork() == 0:
            print(flush=True)
            sys.stdin.read()
    """
    command = [sys.executable, "-c", source, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout.readline() == b"\n"
        assert parent.wait() == 0
        KINDS["sqlite"](tmp_path).close()


def test_opening_a_rocksdb_state_removes_an_unfinished_checkpoint_directory(tmp_path: Path) -> None:
    pytest.importorskip("rocksdict", reason="the extra rocksdb is not installed")
    (tmp_path / "snapshot-12.tmp").mkdir()
    KINDS["rocksdb"](tmp_path).close()
    assert [path.name for path in tmp_path.iterdir()] == ["state-0"]


class Count:
    def apply(self, requests):
        return [b""] * len(requests)

    def capture(self):
        return lambda: b"the state"

    def install(self, data):
        pass


@pytest.mark.slow
def test_a_group_that_cannot_be_opened_keeps_its_snapshots(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with await Host.open(options(tmp_path)) as host:
            group = await host.open_group("count", Count(), options=GroupOptions(keep_snapshots=4))
            for _ in range(4):
                await group.propose(b"")
                newest = await group.snapshot()
        (manifest,) = tmp_path.glob(f"snapshots/*/{newest}-*/manifest.json")
        manifest.write_text("damaged")
        before = files(tmp_path / "snapshots")
        async with await Host.open(options(tmp_path)) as host:
            with pytest.raises(GroupError, match="is lost"):
                await host.open_group("count", Count())
        assert files(tmp_path / "snapshots") == before

    run(scenario())


def overwrite(data):
    for file in [data] if data.is_file() else data.iterdir():
        file.write_bytes(b"U" * file.stat().st_size)


def remove(data):
    shutil.rmtree(data) if data.is_dir() else data.unlink()


def change_type(data):
    was_directory = data.is_dir()
    remove(data)
    data.write_text("x") if was_directory else data.mkdir()


@pytest.mark.parametrize(
    ("harm", "problem"), [(overwrite, "is damaged"), (change_type, "is damaged"), (remove, "is missing")]
)
def test_a_damaged_or_missing_log_is_not_reported_as_a_disk_failure(tmp_path, log, harm, problem):
    with closing(PLACES[log](tmp_path).open()):
        pass
    harm(tmp_path / DATA[log])
    with pytest.raises(DataDirectoryError, match=problem) as caught:
        PLACES[log](tmp_path).open()
    assert not caught.value.is_disk_failure


def test_open_log_cannot_be_opened_again_even_if_its_lock_file_is_deleted(tmp_path, log):
    with closing(PLACES[log](tmp_path).open()):
        (tmp_path / "raft.lock").unlink()
        with pytest.raises(DataDirectoryError, match="is locked by"):
            PLACES[log](tmp_path).open()


# -- files that go while they are in use


def replace(path: Path) -> None:
    moved = path.rename(path.with_name("moved"))
    (shutil.copytree if moved.is_dir() else shutil.copy)(moved, path)


LOSSES: dict[str, Callable[[Path, str], object]] = {
    "directory deleted": lambda node, log: shutil.rmtree(node),
    "directory renamed": lambda node, log: node.rename(node.with_name("moved")),
    "parent renamed": lambda node, log: node.parent.rename(node.parent.with_name("moved")),
    "directory replaced": lambda node, log: replace(node),
    "log replaced": lambda node, log: replace(node / DATA[log]),
    "newest file deleted": lambda node, log: max(node.glob(NEWEST[log])).unlink(),
    "newest file replaced": lambda node, log: replace(max(node.glob(NEWEST[log]))),
    "newest file truncated": lambda node, log: max(node.glob(NEWEST[log])).write_bytes(b""),
    "older file deleted": lambda node, log: min(node.glob(OLDER[log])).unlink(),
    "mark deleted": lambda node, log: (node / "raft.mark").unlink(),
    "older copy written over it": lambda node, log: shutil.copytree(node.parent / "copy", node, dirs_exist_ok=True),
}


@pytest.mark.long
@pytest.mark.parametrize("is_settled", [False, True], ids=["at once", "later"])
@pytest.mark.parametrize("lose", LOSSES.values(), ids=LOSSES)
def test_a_log_write_fails_after_the_log_files_are_deleted_moved_or_replaced(
    tmp_path: Path, log: str, lose, is_settled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(segments, "MIN_SEGMENT_BYTES", 64)
    node = tmp_path / "parent" / "node"
    with closing(filled(log, node)) as store:
        killed(node, node.parent / "copy")
        write(store, 11)
        if is_settled:  # the times of the directories are trusted by now
            time.sleep(1.2 * watch._FINE_SECONDS)
        write(store, 12)
        lose(node, log)
        with pytest.raises(DataDirectoryError, match=r"while it was in use\. Stop the node"):
            write(store, 13)


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["directory deleted", "newest file replaced"])
def test_idle_host_fails_when_its_log_files_are_lost(tmp_path: Path, log: str, loss: str) -> None:
    async def scenario() -> None:
        founders = {1: "127.0.0.1:0"}
        idle = HostOptions(cluster="idle", node=1, founders=founders, data_dir=tmp_path / "node", log=log)
        async with await Host.open(idle) as host:
            await asyncio.sleep(0.3)  # Its first writes end.
            commits = host.figures()["log_commits"]
            LOSSES[loss](tmp_path / "node", log)
            await until(host.failure.done)
            assert "while it was in use" in str(host.failure.result())
            assert host.figures()["log_commits"] == commits

    run(scenario())


@pytest.mark.slow
def test_an_idle_host_does_not_call_check_files_on_a_custom_log_store() -> None:
    class OwnLog(MemoryLog):
        def check_files(self, paths):
            raise NotImplementedError

    async def scenario() -> None:
        idle = HostOptions(cluster="idle", node=1, data_dir=None, founders={1: "127.0.0.1:0"})
        store = OwnLog(cluster="idle", cluster_id=cluster_id("idle", idle.founders), node=1)
        async with await Host.open(idle, store=store) as host:
            await asyncio.sleep(1.5)
            assert not host.failure.done()

    run(scenario())


def test_an_open_log_does_not_write_into_a_copy_that_replaced_its_directory(tmp_path: Path, log: str) -> None:
    node = tmp_path / "node"
    with closing(filled(log, node)):
        killed(node, tmp_path / "copy")
    with closing(PLACES[log](node).open()) as store:
        write(store, 11)
        node.rename(tmp_path / "moved")
        (tmp_path / "copy").rename(node)
        before = files(node)
        with pytest.raises(DataDirectoryError, match="replaced"):
            write(store, 12)
    del store
    assert files(node) == before
    assert reopened(PLACES[log](tmp_path / "moved").kill(tmp_path))[1][1] == 11


def test_creating_and_deleting_unrelated_files_does_not_stop_an_open_log(tmp_path: Path, log: str) -> None:
    with closing(filled(log, tmp_path)) as store:
        for place in {tmp_path, max(tmp_path.glob(NEWEST[log])).parent}:
            (place / "notes").write_text("mine")
        write(store, 11)
        for file in (*tmp_path.rglob("notes"), tmp_path / "raft.lock"):
            file.unlink()
        write(store, 12)
    assert reopened(PLACES[log](tmp_path))[1][1] == 12


def newest_of_state(state: Path) -> Path:
    return max([*state.glob("*-wal"), *state.glob("*/*.log")])


STATE_LOSSES: dict[str, Callable[[Path], object]] = {
    "directory deleted": shutil.rmtree,
    "directory renamed": lambda state: state.rename(state.with_name("moved")),
    "directory replaced": replace,
    "write-ahead log deleted": lambda state: newest_of_state(state).unlink(),
    "write-ahead log replaced": lambda state: replace(newest_of_state(state)),
    "older file deleted": lambda state: max([*state.glob("*.db"), *state.glob("*/*.sst")]).unlink(),
}


@pytest.mark.parametrize("is_written", [False, True], ids=["just opened", "written to"])
@pytest.mark.parametrize("lose", STATE_LOSSES.values(), ids=STATE_LOSSES)
def test_apply_save_and_sync_fail_after_the_state_files_are_deleted_moved_or_replaced(
    tmp_path: Path, kind: Kind, lose, is_written: bool
) -> None:
    with closing(kind(tmp_path / "state")) as sums:
        sums.apply([Request(1, 1, b"a 1")])
        sums.save(b"1")
    with closing(kind(tmp_path / "state")) as sums:
        sums.apply([Request(2, 1, b"a 1")])
        if is_written:
            sums.save(b"2")
        lose(tmp_path / "state")
        for call in (lambda: sums.apply([Request(3, 1, b"a 1")]), lambda: sums.save(b"3"), sums.sync):
            with pytest.raises(DataDirectoryError, match="while it was in use"):
                call()


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["data", "state"])
def test_host_fails_the_next_proposal_after_its_data_or_state_directory_is_deleted(
    tmp_path: Path, kind: Kind, lost: str
) -> None:
    async def scenario() -> None:
        with closing(kind(tmp_path / "state")) as sums:
            async with await Host.open(options(tmp_path / "data")) as host:
                group = await host.open_group("sums", sums)
                await group.propose(b"a 1")
                await until(lambda: group.driver.applier.owner.is_settled)
                shutil.rmtree(tmp_path / lost)
                with pytest.raises(NotServedError):
                    await group.propose(b"a 1")
                assert f"{tmp_path / lost}" in str(await asyncio.wait_for(host.failure, 30))

    run(scenario())


# -- a directory without a log


@pytest.mark.parametrize("trace", ["snapshots/7/5-1-ab/manifest.json", "raft.db-wal"])
def test_a_directory_with_leftover_node_files_but_no_log_is_refused(tmp_path: Path, log: str, trace: str) -> None:
    (tmp_path / trace).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / trace).write_text("something")
    before = files(tmp_path)
    with pytest.raises(DataDirectoryError, match=r"has no log, but .* under a new id.*restore a backup"):
        PLACES[log](tmp_path).open()
    assert files(tmp_path) == before


def test_segment_log_that_lost_its_metadata_files_is_not_opened_as_a_new_sqlite_log(tmp_path: Path) -> None:
    filled("segments", tmp_path).close()
    for name in ("raft.mark", "raft.kind"):
        (tmp_path / name).unlink()
    with pytest.raises(DataDirectoryError, match=r"raft\.segments shows that a node has used it"):
        PLACES["sqlite"](tmp_path).open()


def test_a_directory_with_only_unrelated_files_opens_as_an_empty_log(tmp_path: Path, log: str, kind: Kind) -> None:
    for name in ("lost+found", "snapshots"):
        (tmp_path / name).mkdir()
    (tmp_path / "node.pem").write_text("a certificate")
    with closing(kind(tmp_path / "state")):
        assert reopened(PLACES[log](tmp_path)) == {}


def test_shardkv_refuses_a_directory_with_a_shard_map_but_no_log(tmp_path: Path) -> None:
    from examples.shardkv.node import Node

    (tmp_path / "shardkv-map").write_text("a map")
    peer, own, client = free_addresses(3)
    joiner = HostOptions(cluster="c", node=4, join=(peer,), advertise=own, client_address=client, data_dir=tmp_path)
    with pytest.raises(DataDirectoryError, match="has no log, but shardkv-map"):
        run(Node.open(joiner, [peer]))
