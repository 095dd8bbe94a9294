"""After a shortage or an I/O error the files may be intact, so no error gives advice that loses writes."""

import errno
import os
import re
import sqlite3
from contextlib import closing, contextmanager
from functools import partialmethod
from pathlib import Path
from unittest import mock

import pytest
from durable_sums import KINDS, Sums
from real_hosts import cluster, run

from pyraft.disk.directory import MEMBER_IS_LOST, DataDirectory, unusable
from pyraft.disk.files import DiskFiles
from pyraft.disk.tables import cannot_open
from pyraft.host import DataDirectoryError, GroupError, SnapshotDamagedError, recovery, survivors
from pyraft.host.log.kinds import find_kind
from pyraft.host.machines.directory import StateDirectory
from pyraft.host.machines.sqlite_connection import StateConnection

PASSING = [errno.EMFILE, errno.ENOMEM, errno.EIO]
LOSES_WRITES = re.compile("is lost|damaged|backup|remove this member|another survivor")
NO_TABLE = "Corruption: Can't access /9.sst: IO error: while stat a file for size: 9.sst: {}\n"


def system_error(number):
    return OSError(number, os.strerror(number))


def sqlite_error(name):
    error = sqlite3.OperationalError("a text of SQLite")
    error.sqlite_errorname, error.sqlite_errorcode = name, getattr(sqlite3, name)
    return error


@contextmanager
def failing_reads(number, directory):
    """Fail the reads of the snapshot files below `directory`."""
    read = DiskFiles.read

    def fail(files, path, *arguments):
        if Path(files.place).is_relative_to(directory):
            raise system_error(number)
        return read(files, path, *arguments)

    with mock.patch.object(DiskFiles, "read", fail):
        yield


async def write_around_a_snapshot(nodes):
    await nodes.group(1).propose(b"before")
    for group in nodes.groups().values():
        await group.read()
        await group.snapshot()
    await nodes.group(1).propose(b"after")


@pytest.mark.slow
@pytest.mark.parametrize("number", [*PASSING, errno.ENOENT], ids=errno.errorcode.get)
def test_only_node_calls_its_state_lost_only_if_a_file_is_missing(tmp_path, caplog, number):
    async def scenario():
        async with cluster(tmp_path, "main", size=1) as nodes:
            await write_around_a_snapshot(nodes)
            await nodes.stop(1)
            await nodes.start(1)
            with failing_reads(number, tmp_path), pytest.raises(GroupError, match=os.strerror(number)) as raised:
                await nodes.open_group(1)
            for text in (str(raised.value), " ".join(caplog.messages)):
                assert bool(LOSES_WRITES.search(text)) == (number == errno.ENOENT)
            await (await nodes.open_group(1)).read()
            assert nodes.notebooks[1, "main"].lines == [b"before", b"after"]

    run(scenario())


@pytest.mark.slow
def test_snapshot_with_a_bad_sector_is_fetched_from_another_member(tmp_path):
    async def scenario():
        async with cluster(tmp_path, "main", size=2) as nodes:
            await write_around_a_snapshot(nodes)
            await nodes.stop(2)
            await nodes.start(2)
            read, failures = DiskFiles.read, [system_error(errno.EIO)]

            def fail_once(files, *arguments):
                if failures and Path(files.place).is_relative_to(tmp_path / "2"):
                    raise failures.pop()
                return read(files, *arguments)

            with mock.patch.object(DiskFiles, "read", fail_once):
                await (await nodes.open_group(2)).read()
            assert (failures, nodes.notebooks[2, "main"].lines) == ([], [b"before", b"after"])

    run(scenario())


@pytest.mark.slow
def test_commands_do_not_turn_to_another_survivor_after_a_failed_read(tmp_path):
    async def scenario():
        async with cluster(tmp_path, "main", size=2) as nodes:
            await write_around_a_snapshot(nodes)

    run(scenario())
    first, second = tmp_path / "1", tmp_path / "2"
    with failing_reads(errno.EMFILE, first):
        texts = [recovery.show(first)]
        for command in (lambda: recovery.recover(first), lambda: survivors.compare([first, second])):
            with pytest.raises(SnapshotDamagedError) as raised:
                command()
            assert not isinstance(raised.value, OSError)
            texts.append(str(raised.value))
    for text in texts:
        assert "raise the limit on open files" in text
        assert not LOSES_WRITES.search(text.replace(str(tmp_path), ""))


@pytest.mark.parametrize(
    "error",
    [
        *map(system_error, PASSING),
        MemoryError(),
        sqlite_error("SQLITE_IOERR_READ"),
        sqlite_error("SQLITE_CANTOPEN"),
        OSError(f"{os.strerror(errno.EMFILE)} (os error {errno.EMFILE})"),
        Exception(f"IO error: While opening a file for sequentially reading: CURRENT: {os.strerror(errno.EMFILE)}"),
        Exception("IO error: Unexpected error(5) accessing file `IDENTITY' "),
        Exception("IO error: `raft.rocksdb' exists but is not a directory"),
        Exception("Invalid argument: Direct I/O is not supported by the specified DB."),
    ],
    ids=lambda error: type(error).__name__,
)
def test_log_that_cannot_be_opened_for_now_is_to_be_started_again(error):
    assert unusable(Path("log"), error).way_out.endswith("then start again")


@pytest.mark.parametrize("error", [system_error(errno.ENOENT), sqlite_error("SQLITE_ERROR"), Exception("Invalid")])
def test_other_errors_of_a_log_keep_the_advice_for_damage(error):
    assert unusable(Path("log"), error).way_out.endswith(MEMBER_IS_LOST)


def test_corruption_that_sqlite_reports_advises_another_start_first():
    assert "start once more" in cannot_open(Path("log"), sqlite_error("SQLITE_CORRUPT")).problem


@pytest.mark.parametrize("number", [*PASSING, errno.ENOENT], ids=errno.errorcode.get)
@pytest.mark.parametrize("user", ["log", "state"])
def test_corruption_that_rocksdb_reports_is_damage_unless_it_names_a_passing_cause(tmp_path, user, number):
    pytest.importorskip("rocksdict")
    module, open = {
        "log": ("log.rocksdb", lambda: find_kind("rocksdb").open(tmp_path, cluster="test", cluster_id="1", node=1)),
        "state": ("durable_rocksdb", lambda: KINDS["rocksdb"](tmp_path)),
    }[user]
    with (
        mock.patch(f"pyraft.host.{module}.Rdict", side_effect=Exception(NO_TABLE.format(os.strerror(number)))),
        pytest.raises(DataDirectoryError, match=os.strerror(number)) as raised,
    ):
        open()
    assert bool(LOSES_WRITES.search(raised.value.problem + raised.value.way_out)) == (number == errno.ENOENT)


@pytest.mark.parametrize("name", ["raft.mark", "raft.db"])
def test_file_that_cannot_be_examined_is_not_called_missing(tmp_path, monkeypatch, name):
    find_kind("sqlite").open(tmp_path, cluster="test", cluster_id="1", node=1).close()
    stat = os.stat

    def fail(path, **more):
        if path == tmp_path / name:
            raise system_error(errno.EIO)
        return stat(path, **more)

    with closing(DataDirectory(tmp_path, "sqlite")) as directory, monkeypatch.context() as patch:
        patch.setattr(os, "stat", fail)
        patch.setattr(Path, "exists", partialmethod(os.path.exists))  # These two are as in Python 3.14.
        patch.setattr(Path, "is_dir", partialmethod(os.path.isdir))
        with pytest.raises(DataDirectoryError, match="then start again"):
            directory.open_mark()


@pytest.mark.posix
@pytest.mark.parametrize("kind", KINDS)
def test_state_machine_whose_clean_up_fails_leaves_nothing_open(tmp_path, kind):
    KINDS[kind](tmp_path).close()
    (tmp_path / ("arriving.db" if kind == "sqlite" else "arriving")).touch()
    before = len(os.listdir("/dev/fd"))
    with (
        mock.patch.object(StateDirectory, "remove_leftover", side_effect=system_error(errno.EIO)),
        pytest.raises(OSError, match=os.strerror(errno.EIO)) as raised,
    ):
        KINDS[kind](tmp_path)
    # `raised` keeps an unclosed database from being collected.
    assert len(os.listdir("/dev/fd")) <= before, raised


def test_failed_commit_of_the_journal_mode_is_reported(tmp_path):
    """SQLite commits that pragma, and reports a failed sync, only when its row is fetched."""
    execute = StateConnection.execute

    def fail_at_the_fetch(connection, statement, *arguments):
        cursor = execute(connection, statement, *arguments)
        if statement != "PRAGMA journal_mode=WAL":
            return cursor
        return mock.Mock(**{"fetchall.side_effect": sqlite_error("SQLITE_IOERR_FSYNC")})

    with mock.patch.object(StateConnection, "execute", fail_at_the_fetch), pytest.raises(sqlite3.OperationalError):
        Sums(tmp_path).close()
