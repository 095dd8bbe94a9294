"""SQLite and RocksDB logs: a foreign or corrupt directory is refused, and a torn last write is dropped."""

import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest
from disk_setup import (
    LOG,
    PLACES,
    contents,
    entries,
    group,
    killed,
    open_log,
    reopened,
    scratch,
    snapshot,
    write_all,
    write_and_close,
)

from pyraft.disk import sqlite
from pyraft.disk.directory import DataDirectoryError
from pyraft.disk.interface import GroupRecord, NodesRecord, Write
from pyraft.disk.tables import checksum
from raftpb.message import HardState


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    with scratch() as home:
        yield home


# -- whose directory it is


@pytest.mark.slow
def test_a_second_process_is_refused_until_the_first_is_gone(tmp_path: Path) -> None:
    source = (
        "import sys\nfrom pathlib import Path\nfrom pyraft.disk.sqlite import open_sqlite\n"
        "log = open_sqlite(Path(sys.argv[1]), cluster='cluster', cluster_id='id', node=1)\n"
        "print('open', flush=True)\nsys.stdin.read()\n"
    )
    command = [sys.executable, "-c", source, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"open\n"
        with pytest.raises(DataDirectoryError, match=f"raft.lock: is locked by process {process.pid}. Stop") as refused:
            open_log(tmp_path)
        assert refused.value.path == tmp_path / "raft.lock"
        (tmp_path / "raft.lock").unlink()
        with pytest.raises(DataDirectoryError, match=r"raft.db: is locked by another process\."):
            open_log(tmp_path)
        process.kill()
    assert reopened(tmp_path) == {}


@pytest.mark.parametrize(
    ("cluster", "node", "problem"),
    [
        ("cluster", 2, "belongs to node 1 of cluster 'cluster', not to node 2 of cluster 'cluster'"),
        ("other", 1, "belongs to node 1 of cluster 'cluster', not to node 1 of cluster 'other'"),
    ],
    ids=["another node's", "another cluster's"],
)
def test_the_directory_of_another_node_or_cluster_is_refused(
    tmp_path: Path, cluster: str, node: int, problem: str
) -> None:
    write_and_close(tmp_path, [LOG])
    with pytest.raises(DataDirectoryError) as refused:
        open_log(tmp_path, cluster=cluster, node=node)
    assert refused.value.path == tmp_path / "raft.db"
    assert refused.value.problem == problem
    assert "choose another directory" in refused.value.way_out
    assert list(reopened(tmp_path)) == [1], "the refusal took nothing"


def test_a_data_directory_path_at_or_below_a_regular_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    for path in (tmp_path / "file", tmp_path / "file" / "below"):
        with pytest.raises(DataDirectoryError, match=f"{path}: cannot be used"):
            open_log(path)


# -- corruption


DESTROYED = GroupRecord(3, "group 3", 7, is_destroyed=True)
NODES = "1 a:1\n2 b:2\n"
WRITES = [LOG, Write(2, entries(1, 4), HardState(1, 0, 4)), Write(2, snapshot=snapshot(3), compact_to=2)]
Damage = Callable[[Path], None]


def sql(statement: str, *values: object) -> Damage:
    """A change that leaves a sound database."""

    def run(directory: Path) -> None:
        with closing(sqlite3.connect(directory / "raft.db", isolation_level=None)) as connection:
            connection.execute(statement, values)

    return run


def group_row(group: int, is_destroyed: int) -> Damage:
    crc = checksum("group_records", (group, 7, is_destroyed), b"group %d" % group)
    return sql("UPDATE group_records SET is_destroyed = ?, crc = ? WHERE group_id = ?", is_destroyed, crc, group)


def log_row(group: int, *rest: int) -> Damage:
    row = (group, *rest)
    return sql("REPLACE INTO logs VALUES (?, ?, ?, ?, ?, ?, ?, ?)", *row, checksum("logs", row))


def snapshot_row(index: int, term: int, conf_state: bytes, group: int = 2) -> Damage:
    crc = checksum("snapshots", (group, index, term), conf_state, b"")
    return sql("REPLACE INTO snapshots VALUES (?, ?, ?, ?, ?, ?)", group, index, term, conf_state, b"", crc)


def cut(size: int) -> Damage:
    def run(directory: Path) -> None:
        with (directory / "raft.db").open("r+b") as file:
            file.truncate(size)

    return run


def overwrite(position: int, data: bytes) -> Damage:
    def run(directory: Path) -> None:
        with (directory / "raft.db").open("r+b") as file:
            file.seek(position)
            file.write(data)

    return run


def put(name: str, data: bytes) -> Damage:
    def run(directory: Path) -> None:
        (directory / name).write_bytes(data)

    return run


def remove(name: str) -> Damage:
    return lambda directory: (directory / name).unlink()


DAMAGES: dict[str, tuple[str, str, Damage]] = {
    "an entry's data": ("raft.db", "entry 3 of group 1", sql("UPDATE entries SET data = x'00' WHERE id = 3")),
    "an entry's term": ("raft.db", "entry 1 of group 1", sql("UPDATE entries SET term = 1")),
    "an entry's type": ("raft.db", "entry 1 of group 1", sql("UPDATE entries SET type = 'x'")),
    "an entry's data is no blob": ("raft.db", "entry 1 of group 1", sql("UPDATE entries SET data = 5")),
    "an entry in another group": (
        "raft.db",
        "entry 11 of group 1 has a wrong checksum",
        sql("UPDATE entries SET id = 11 WHERE id = (1 << 32) + 4"),
    ),
    "an entry is gone": ("raft.db", "entry 4 of group 1 does not follow", sql("DELETE FROM entries WHERE id = 3")),
    "the last entry is gone": ("raft.db", "does not end with entry 10", sql("DELETE FROM entries WHERE id = 10")),
    "a span": ("raft.db", "entry_spans has a wrong checksum", sql("UPDATE entry_spans SET crc = 0")),
    "a span is gone": ("raft.db", "does not end with entry 10", sql("DELETE FROM entry_spans WHERE group_id = 1")),
    "an entry too many": ("raft.db", "belong to no span", sql("INSERT INTO entries VALUES (1 << 40, 1, 0, x'', 0)")),
    "a vote": ("raft.db", "logs has a wrong checksum", sql("UPDATE logs SET vote = 1 WHERE group_id = 1")),
    "a log is gone": ("raft.db", "entries has rows that belong to no log", sql("DELETE FROM logs WHERE group_id = 1")),
    "a log contradicts itself": ("raft.db", "contradicts itself", log_row(1, 3, 2, 11, 0, 0, 10)),
    "a snapshot beyond the commit index": ("raft.db", "contradicts itself", log_row(2, 1, 0, 2, 2, 1, 4)),
    "a snapshot's data": ("raft.db", "snapshot of group 2 has a wrong", sql("UPDATE snapshots SET data = x''")),
    "a snapshot's configuration": ("raft.db", "snapshot of group 2 cannot be read", snapshot_row(3, 1, b"?")),
    "a snapshot of another log": ("raft.db", "does not belong to its log", snapshot_row(3, 9, b"")),
    "a snapshot is gone": ("raft.db", "group 2 contradicts itself", sql("DELETE FROM snapshots")),
    "a snapshot too many": ("raft.db", "snapshots has rows that belong to no log", snapshot_row(3, 1, b"", group=3)),
    "a group's name": ("raft.db", "group_records has a wrong", sql("UPDATE group_records SET name = 'g'")),
    "a group's record is gone": (
        "raft.db",
        "it knows 3 groups, but 4 were",
        sql("DELETE FROM group_records WHERE name = 'group 3'"),
    ),
    "a destroyed group is back": ("raft.db", "name different groups", group_row(3, 0)),
    "a log is gone that nothing was written to": (
        "raft.db",
        "name different groups",
        sql("DELETE FROM logs WHERE group_id = 4"),
    ),
    "the nodes": ("raft.db", "the list of nodes has a wrong", sql("UPDATE nodes SET text = 'none'")),
    "the start is another": ("raft.db", "identity row has a wrong", sql("UPDATE identity SET incarnation = 7")),
    "the owner": ("raft.db", "identity row has a wrong checksum", sql("UPDATE identity SET node = 2")),
    "the owner is gone": ("raft.db", "has no valid identity record", sql("DELETE FROM identity")),
    "a newer format": ("raft.db", "has format 4; this version reads 2 and 3", sql("UPDATE identity SET format = 4")),
    "another database": ("raft.db", "not a database of this program", sql("DROP TABLE identity")),
    "a table is gone": ("raft.db", "its tables are not those of its format", sql("DROP TABLE snapshots")),
    "the count of free pages": ("raft.db", "integrity check found: ", overwrite(36, b"\0\0\0\7")),
    "no database at all": ("raft.db", "is damaged: file is not a database", put("raft.db", b"text" * 2000)),
    "cut to nothing": ("raft.db", "is missing or empty, after 9 transactions", cut(0)),
    "cut to half a page": ("raft.db", "is damaged: ", cut(2048)),
    "cut to two pages": ("raft.db", "is damaged: ", cut(8192)),
    "the database is gone": ("raft.db", "is missing or empty, after 9 transactions", remove("raft.db")),
    "the mark is gone": ("raft.mark", "is missing, so nothing shows", remove("raft.mark")),
    "the mark is empty": ("raft.mark", "is damaged, so nothing shows", put("raft.mark", b"")),
    "the mark is garbage": ("raft.mark", "is damaged, so nothing shows", put("raft.mark", b"?" * 600)),
}


@pytest.mark.parametrize(("file", "problem", "damage"), DAMAGES.values(), ids=DAMAGES)
def test_opening_a_damaged_data_directory_fails_and_names_the_file_the_problem_and_a_remedy(
    tmp_path: Path, file: str, problem: str, damage: Damage
) -> None:
    write_and_close(tmp_path, WRITES)
    with closing(open_log(tmp_path)) as log:
        log.commit([GroupRecord(4, "group 4", 7), DESTROYED, NodesRecord(NODES)])
    damage(tmp_path)
    for _ in range(2):
        with pytest.raises(DataDirectoryError) as refused:
            open_log(tmp_path)
        assert refused.value.path == tmp_path / file
        assert problem in refused.value.problem
        assert refused.value.way_out
        assert str(refused.value) == f"{refused.value.path}: {refused.value.problem}. {refused.value.way_out}."


@pytest.mark.parametrize("torn", [0, 512])
def test_log_opens_and_detects_lost_writes_with_one_of_two_copies_of_its_transaction_count_corrupted(
    tmp_path: Path, crashed: Path, torn: int
) -> None:
    """A Raft log counts its acknowledged transactions, so that it can detect lost writes when it opens. It keeps that
    count in two places of the file `raft.mark`, and the test corrupts one of them. A complete log must still open, and
    a log that has lost writes must still be refused.
    """
    whole = killed(crashed, tmp_path / "whole")
    cut_short = killed(crashed, tmp_path / "cut")
    (cut_short / "raft.db-wal").unlink()
    for directory in (whole, cut_short):
        with (directory / "raft.mark").open("r+b") as file:
            file.seek(torn)
            file.write(b"?" * 12)
    assert outcome(whole) is not None
    assert outcome(cut_short) is None


def test_a_directory_from_an_interrupted_first_start_opens_as_an_empty_log(tmp_path: Path) -> None:
    write_and_close(tmp_path / "whole", [])
    unmarked = (12).to_bytes(8, "big")
    (tmp_path / "cut").mkdir()
    (tmp_path / "cut" / "raft.mark.new").write_bytes(unmarked)
    assert reopened(tmp_path / "cut") == {}
    (tmp_path / "empty").mkdir()
    (tmp_path / "empty" / "raft.db").touch()
    assert reopened(tmp_path / "empty") == {}


def test_an_older_copy_of_the_database_is_refused(tmp_path: Path) -> None:
    write_and_close(tmp_path, WRITES[:1])
    copy = (tmp_path / "raft.db").read_bytes()
    write_and_close(tmp_path, WRITES[1:])
    (tmp_path / "raft.db").write_bytes(copy)
    with pytest.raises(DataDirectoryError, match="ends with transaction 4, but 8 were acknowledged"):
        open_log(tmp_path)


@pytest.fixture(scope="module")
def crashed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory whose process was killed with all of its writes in the write-ahead log."""
    home = tmp_path_factory.mktemp("crashed")
    with closing(open_log(home / "live")) as log:
        write_all(log, WRITES)
        log.commit([DESTROYED, NodesRecord(NODES)])
        killed(home / "live", home / "dead")
    assert (home / "dead" / "raft.db-wal").stat().st_size > 20_000
    return home / "dead"


@pytest.fixture(scope="module")
def overwritten(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """As `crashed`, and behind the last transaction the write-ahead log holds an older one's pages."""
    home = tmp_path_factory.mktemp("overwritten")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sqlite, "WAL_LIMIT_BYTES", 0)
        log = open_log(home / "live")
    with closing(log):
        log.commit([GroupRecord(1, "group 1", 7), Write(1, entries(1, 50, size=500))])
        log.maintain()
        log.commit([Write(1, entries(51, 52), HardState(1, 2, 51))])
        killed(home / "live", home / "dead")
    return home / "dead"


@pytest.fixture(scope="module")
def closed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory that was closed, with all of its writes in the database file."""
    home = tmp_path_factory.mktemp("closed")
    with closing(open_log(home)) as log:
        write_all(log, WRITES)
        log.commit([DESTROYED, NodesRecord(NODES)])
    return home


def outcome(directory: Path) -> tuple[object, ...] | None:
    """All that is found, or None if the directory is refused."""
    try:
        log = open_log(directory)
    except DataDirectoryError:
        return None
    with closing(log):
        return contents(log), log.groups, log.nodes, log.identity


def test_all_acknowledged_writes_survive_a_killed_process(tmp_path: Path, crashed: Path, closed: Path) -> None:
    found = outcome(killed(crashed, tmp_path / "a"))
    assert found == outcome(killed(closed, tmp_path / "b"))
    assert found is not None


def test_a_write_ahead_log_cut_short_is_refused(tmp_path: Path, crashed: Path) -> None:
    size = (crashed / "raft.db-wal").stat().st_size
    for kept in [0, 1, 32, 33, *range(32 + 4120, size, 4120), size - 1]:
        directory = killed(crashed, tmp_path / str(kept))
        with (directory / "raft.db-wal").open("r+b") as file:
            file.truncate(kept)
        assert outcome(directory) is None, kept
        assert outcome(directory) is None, kept


@pytest.mark.slow
def test_stale_pages_after_the_last_transaction_in_a_reused_sqlite_wal_are_ignored(
    tmp_path: Path, overwritten: Path
) -> None:
    whole = outcome(killed(overwritten, tmp_path / "whole"))
    assert reopened(tmp_path / "whole")[1][:2] == (1, 52)
    found = []
    for kept in range(32, (overwritten / "raft.db-wal").stat().st_size, 4120):
        directory = killed(overwritten, tmp_path / str(kept))
        with (directory / "raft.db-wal").open("r+b") as file:
            file.truncate(kept)
        found.append(outcome(directory))
    needed = found.count(None)
    assert 2 <= needed <= len(found) - 5
    assert found == [None] * needed + [whole] * (len(found) - needed)


def test_a_write_ahead_log_that_is_gone_is_refused(tmp_path: Path, crashed: Path) -> None:
    directory = killed(crashed, tmp_path / "node")
    (directory / "raft.db-wal").unlink()
    with pytest.raises(DataDirectoryError, match=r"raft\.db-wal, was cut short, changed, or replaced"):
        open_log(directory)


@pytest.mark.parametrize("tail", [b"\0" * 4120, b"?" * 100, b"half a frame" * 200], ids=["zeros", "short", "garbage"])
def test_a_torn_write_after_the_last_acknowledged_one_is_dropped(tmp_path: Path, crashed: Path, tail: bytes) -> None:
    directory = killed(crashed, tmp_path / "node")
    with (directory / "raft.db-wal").open("ab") as file:
        file.write(tail)
    assert reopened(directory) == reopened(killed(crashed, tmp_path / "whole"))


def test_a_transaction_torn_before_it_was_acknowledged_is_dropped_whole(tmp_path: Path) -> None:
    """A crash during an SQLite commit can leave any prefix of that commit in the write-ahead log. Whatever the prefix,
    the Raft log must reopen as it was before the commit.
    """
    with closing(open_log(tmp_path / "live")) as log:
        write_all(log, WRITES)
        killed(tmp_path / "live", tmp_path / "before")
        log.commit([Write(1, entries(11, 60, term=3, size=50))])
        killed(tmp_path / "live", tmp_path / "after")
    wal = (tmp_path / "after" / "raft.db-wal").read_bytes()
    acknowledged = (tmp_path / "before" / "raft.db-wal").stat().st_size
    before = reopened(killed(tmp_path / "before", tmp_path / "whole"))
    for kept in range(acknowledged, len(wal), 2060):
        directory = killed(tmp_path / "before", tmp_path / str(kept))
        (directory / "raft.db-wal").write_bytes(wal[:kept])
        assert reopened(directory) == before, kept


@pytest.mark.long
@pytest.mark.parametrize(
    ("state", "file"),
    [
        ("crashed", "raft.db-wal"),
        ("crashed", "raft.db"),
        ("closed", "raft.db"),
        ("overwritten", "raft.db-wal"),
        ("overwritten", "raft.db"),
    ],
)
def test_a_flipped_bit_is_either_refused_or_leaves_the_loaded_log_unchanged(
    tmp_path: Path, request: pytest.FixtureRequest, state: str, file: str
) -> None:
    source: Path = request.getfixturevalue(state)
    whole = outcome(killed(source, tmp_path / "whole"))
    data = (source / file).read_bytes()
    random = Random(1)
    refused = 0
    used = [position for position, byte in enumerate(data) if byte or position < 100]
    for number, position in enumerate([*range(100), *random.sample(used, 100)]):
        directory = killed(source, tmp_path / str(number))
        flipped = data[position] ^ 1 << random.randrange(8)
        (directory / file).write_bytes(data[:position] + bytes([flipped]) + data[position + 1 :])
        found = outcome(directory)
        assert found in (None, whole), (file, position)
        refused += found is None
        shutil.rmtree(directory)
    assert refused > 30


# -- what RocksDB cannot read is an error, and not the end of what there is


def test_a_corrupt_rocksdb_block_of_group_records_is_refused_instead_of_skipped(tmp_path: Path) -> None:
    pytest.importorskip("rocksdict", reason="the extra rocksdb is not installed")
    place = PLACES["rocksdb"](tmp_path / "node")
    ids = range(1, 301)
    with closing(place.open()) as log:
        log.commit([group(id) for id in ids])
        # A destroyed group has only its group record, so no other data would reveal the loss of that record.
        log.commit([GroupRecord(id, f"group {id}", 7, is_destroyed=True) for id in ids])
    with closing(place.open()) as log:  # brings all of it into a table
        assert len(log.groups) == len(ids)
    tables = (tmp_path / "node" / "raft.rocksdb").glob("*.sst")
    table = max(tables, key=lambda path: path.stat().st_size)
    data = bytearray(table.read_bytes())
    data[data.index(b"group 200")] ^= 1
    table.write_bytes(data)
    with pytest.raises(DataDirectoryError, match=r"is damaged: Corruption"):
        place.open()
