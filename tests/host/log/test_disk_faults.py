"""Logs on a failing, full or slow disk: nothing is acknowledged after a failure, and earlier writes survive.

`faulty_disk.c`, preloaded into real processes, makes their system calls fail.
"""

import errno
import os
import re
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from disk_setup import SqlitePlace, contents, entries, killed, reopened, write_all
from faulty_disk import HERE, FaultyDisk, compile_library
from real_hosts import free_addresses

from pyraft.disk import sqlite
from pyraft.disk.directory import DATA, DataDirectory, DataDirectoryError
from pyraft.disk.interface import NodesRecord, Write
from pyraft.host.log.kinds import find_kind
from pyraft.util import native

MEMORY = Path("/dev/shm")


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_library(tmp_path_factory.mktemp("faulty") / "faulty_disk.so")


@pytest.fixture
def faults(library: Path, tmp_path: Path) -> FaultyDisk:
    return FaultyDisk(library, tmp_path, tmp_path / "disk")


class Server:
    """A process with a log that writes what it is told."""

    def __init__(self, faults: FaultyDisk, kind: str) -> None:
        command = [sys.executable, str(HERE / "disk_process.py"), "serve", str(faults.directory / "node"), kind]
        self.process = subprocess.Popen(
            command, env=faults.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self.process.stdout is not None
        opened, last = self.process.stdout.readline().split()
        assert opened == "open"
        self.last = int(last)

    def write(self, number: int) -> str:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(f"{number}\n")
        self.process.stdin.flush()
        return self.process.stdout.readline().rstrip("\n")

    def kill(self) -> None:
        self.process.kill()
        self.process.communicate()


@pytest.fixture
def servers() -> Iterator[list[Server]]:
    started: list[Server] = []
    yield started
    for server in started:
        server.kill()


def start(servers: list[Server], faults: FaultyDisk, kind: str = "sqlite") -> Server:
    servers.append(Server(faults, kind))
    return servers[-1]


FAILURES = {
    "fails every sync": ("sqlite", "sync", 0, "SQLITE_IOERR_FSYNC"),
    "fails one sync only": ("sqlite", "once", 6, "SQLITE_IOERR"),
    "fails a write in the middle of a transaction": ("sqlite", "once", 3, "SQLITE_IOERR"),
    "is full": ("sqlite", "full", 0, "SQLITE_FULL"),
    "fills up in the middle of a transaction": ("sqlite", "full", 3, "SQLITE_FULL"),
    "fails every sync, segments": ("segments", "sync", 0, "Input/output error"),
    "fails one sync only, segments": ("segments", "once", 1, "Input/output error"),
    "fails a write, segments": ("segments", "once", 0, "Input/output error"),
    "is full, segments": ("segments", "full", 0, "No space left"),
}
PLACES = {"sqlite": "raft.db", "segments": "raft.segments"}


@pytest.mark.long
@pytest.mark.parametrize(("kind", "mode", "number", "problem"), FAILURES.values(), ids=FAILURES)
def test_after_a_disk_error_the_log_refuses_all_writes_until_a_restart(
    faults: FaultyDisk, servers: list[Server], kind: str, mode: str, number: int, problem: str
) -> None:
    server = start(servers, faults, kind)
    for written in range(1, 6):
        assert server.write(written) == f"written {written}"
    faults.begin(mode, number)
    first = server.write(6)
    assert first.startswith(f"error {faults.directory / 'node' / PLACES[kind]}: ")
    assert problem in first
    faults.heal()
    for later in (6, 7):
        assert "stopped at an earlier error" in server.write(later)
    server.kill()
    again = start(servers, faults, kind)
    assert again.last >= 5
    assert again.write(again.last + 1) == f"written {again.last + 1}"


LIVES = {
    "one write-ahead log": ("sqlite", 4 << 20),
    "overwritten by each commit": ("sqlite", 0),
    "one segment": ("segments", 4 << 10),
    "a segment for each commit": ("segments", 64),
}


@pytest.mark.long
@pytest.mark.parametrize(("kind", "limit"), LIVES.values(), ids=LIVES)
def test_no_single_failed_write_or_sync_loses_acknowledged_data(
    library: Path, tmp_path: Path, kind: str, limit: int
) -> None:
    """A subprocess opens, writes and closes a log many times, and each time a different write or sync system call
    fails. Every acknowledged write must survive.
    """
    with tempfile.TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else tmp_path) as home:
        faults = FaultyDisk(library, Path(home), Path(home) / "node")
        command = [sys.executable, str(HERE / "disk_process.py"), "sweep", home, kind, str(limit)]
        run = subprocess.run(command, env=faults.environment, capture_output=True, text=True, timeout=60, check=False)
    assert run.returncode == 0, run.stderr
    found = re.fullmatch(r"(\d+) calls failed, (\d+) of them unnoticed\n", run.stdout)
    assert found is not None
    assert int(found[1]) > 30
    assert int(found[2]) <= 2, "only names of files, which are synced again afterwards, and the mark at the end"


@pytest.mark.slow
def test_segment_log_makes_exactly_one_sync_call_per_durable_write(faults: FaultyDisk, servers: list[Server]) -> None:
    server = start(servers, faults, "segments")
    assert {"raft.new", "raft.mark", "raft.kind.new", "00000001.log", "raft.segments", "node"} <= set(faults.synced())
    for number in range(1, 6):
        assert server.write(number) == f"written {number}"
        assert faults.synced() == ["00000001.log"]
    assert server.write(-5) == "written -5"
    assert faults.synced() == []


@pytest.mark.slow
def test_rocksdb_writes_are_synced_without_blocking_the_event_loop(faults: FaultyDisk, servers: list[Server]) -> None:
    """The RocksDB binding, rocksdict, holds the GIL while it syncs a write, which would block the event loop. A Raft
    log in RocksDB therefore has to sync its file itself.
    """
    pytest.importorskip("rocksdict", reason="the extra rocksdb is not installed")
    server = start(servers, faults, "rocksdb")
    faults.synced()
    for number in range(1, 4):
        assert server.write(number) == f"written {number}"
        assert [Path(name).suffix for name in faults.synced()] == [".log"]
    assert server.write(-3) == "written -3"
    assert faults.synced() == []
    faults.begin("slow", 1000)
    assert server.write(4) == "written 4"
    assert int(server.write(0).removeprefix("turns ")) >= 10
    faults.begin("sync", 0)
    assert "Input/output error" in server.write(5)


def test_sqlite_without_a_write_ahead_log_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a full disk, SQLite silently fails to switch to WAL mode, and its commits are then not durable. Opening a Raft
    log must therefore fail if its database is not in WAL mode.
    """
    others = tuple(setting for setting in sqlite._SETTINGS if setting != "journal_mode=WAL")
    monkeypatch.setattr(sqlite, "_SETTINGS", others)
    with pytest.raises(DataDirectoryError, match="SQLite did not make a write-ahead log"):
        sqlite.open_sqlite(tmp_path, cluster="cluster", cluster_id="id", node=1)
    with closing(DataDirectory(tmp_path, "sqlite")) as directory:
        assert directory.open_mark() == 0, "what was written so may be undone by a power failure"


@pytest.mark.slow
def test_every_acknowledged_write_was_synced(faults: FaultyDisk, servers: list[Server]) -> None:
    server = start(servers, faults)
    assert {"raft.new", "raft.mark", "raft.db", "raft.db-wal", "node", "disk"} <= set(faults.synced())
    for number in range(1, 6):
        assert server.write(number) == f"written {number}"
        assert "raft.db-wal" in faults.synced()


@pytest.mark.slow
def test_a_restart_after_a_kill_syncs_the_parent_of_the_data_directory(
    faults: FaultyDisk, servers: list[Server]
) -> None:
    start(servers, faults).kill()
    faults.synced()
    start(servers, faults)
    assert "disk" in faults.synced()


@pytest.mark.slow
def test_a_write_with_sync_false_is_not_synced(faults: FaultyDisk, servers: list[Server]) -> None:
    server = start(servers, faults)
    server.write(1)
    faults.synced()
    assert server.write(-1) == "written -1"
    assert faults.synced() == []
    assert server.write(2) == "written 2"
    assert faults.synced() == ["raft.db-wal"]


@pytest.mark.slow
def test_event_loop_keeps_running_during_a_slow_log_sync(faults: FaultyDisk, servers: list[Server]) -> None:
    server = start(servers, faults)
    faults.begin("slow", 1000)
    began = time.monotonic()
    assert server.write(1) == "written 1"
    assert time.monotonic() - began >= 1
    turns = server.write(0)
    assert int(turns.removeprefix("turns ")) >= 10


# -- a full disk gives one error, and one exit code of raftexample, with every kind of log


@pytest.fixture(params=list(DATA))
def log(request):
    if request.param == "rocksdb":
        pytest.importorskip("rocksdict")
    return request.param


def open_log(log, directory):
    return closing(find_kind(log).open(directory, cluster="c", cluster_id="f" * 32, node=1))


def test_a_log_created_with_short_writes_reopens_with_the_same_directory_id(tmp_path, monkeypatch, log):
    write, pwrite = os.write, os.pwrite
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", lambda fd, data: write(fd, data[: len(data) // 2 or 1]))
        patch.setattr(os, "pwrite", lambda fd, data, at: pwrite(fd, data[: len(data) // 2 or 1], at))
        with open_log(log, tmp_path) as store:
            identity = store.identity
    with open_log(log, tmp_path) as store:
        assert store.identity.directory == identity.directory


@pytest.mark.long
def test_raftexample_exits_with_code_74_when_it_starts_without_disk_space(tmp_path, log):
    peer, client = free_addresses(2)
    program = (
        "import resource, runpy; resource.setrlimit(resource.RLIMIT_FSIZE, (600, 600)); "
        "runpy.run_module('examples.raftexample', run_name='__main__')"
    )
    arguments = ["--id", "1", "--cluster", f"http://{peer}", "--port", client.rpartition(":")[2]]
    command = [sys.executable, "-B", "-c", program, *arguments, "--log", log, "--data-dir", tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 74, done.stderr


@pytest.mark.parametrize(
    "text", ["No space left on device (os error 28)", "IO error: While appending to file: a: No space left on device"]
)
def test_a_rocksdb_no_space_error_sets_is_disk_failure(tmp_path, monkeypatch, text):
    rocksdb = pytest.importorskip("pyraft.host.log.rocksdb")

    def fail(*_, **__):
        raise Exception(text)  # as rocksdict does

    monkeypatch.setattr(rocksdb, "Rdict", fail)
    with pytest.raises(DataDirectoryError) as caught:
        open_log("rocksdb", tmp_path)
    assert caught.value.is_disk_failure


def test_a_sqlite_commit_on_a_full_disk_raises_enospc(tmp_path, monkeypatch):
    connect = sqlite3.connect

    def connect_to_a_small_disk(*arguments, **more):
        connection = connect(*arguments, **more)
        connection.execute("PRAGMA max_page_count=50")
        return connection

    monkeypatch.setattr(sqlite3, "connect", connect_to_a_small_disk)
    with open_log("sqlite", tmp_path) as store, pytest.raises(OSError, match="SQLITE_FULL") as caught:
        store.commit([NodesRecord("x" * 2**22)])
    assert caught.value.errno == errno.ENOSPC


def test_sqlite_log_opens_without_room_to_rewrite_its_write_ahead_log_but_not_after_an_io_error(tmp_path, monkeypatch):
    def fail(fd, data, at, write_at=native.write_at):
        if os.fstat(fd).st_size == wal_bytes:
            raise OSError(code, os.strerror(code))
        return write_at(fd, data, at)

    with closing(SqlitePlace(tmp_path / "running").open()) as log:
        write_all(log, [Write(1, entries=entries(1, 3))])
        full, broken = (killed(tmp_path / "running", tmp_path / name) for name in ("full", "broken"))
        written = contents(log)
    wal_bytes = (full / "raft.db-wal").stat().st_size
    monkeypatch.setattr(native, "write_at", fail)
    code = errno.ENOSPC
    assert reopened(full) == written
    code = errno.EIO
    with pytest.raises(DataDirectoryError):
        reopened(broken)
