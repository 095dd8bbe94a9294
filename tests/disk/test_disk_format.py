"""On-disk log formats: a directory from an earlier version is read, or refused with advice on what to do.

The files `format_N.sql` hold the tables of a directory of each format. A format that has been released is
never changed: a new one gets a new number, and a file of its own here.
"""

import sqlite3
import zlib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from disk_setup import CONF, DIRECTORY, LOG, contents, entries, group, open_log, scratch, snapshot, write_all

from pyraft.disk.directory import DataDirectoryError
from pyraft.disk.identity import Identity
from pyraft.disk.interface import GroupRecord, NodesRecord, Write
from raftpb import Entry, EntryType
from raftpb.message import ConfState, HardState, Snapshot

HERE = Path(__file__).parent
RECORDS = [Write(2, entries(1, 8), HardState(1, 0, 8)), Write(2, snapshot=snapshot(6), compact_to=4)]
DESTROYED = GroupRecord(3, "group 3", 7, is_destroyed=True)


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    with scratch() as home:
        yield home


def written(path: Path, format: int) -> Path:
    """A directory as a version that used `format` has left it."""
    path.mkdir()
    with closing(sqlite3.connect(path / "raft.db")) as connection:
        connection.execute("PRAGMA journal_mode=WAL")
        connection.executescript((HERE / f"format_{format}.sql").read_text(encoding="utf-8"))
        number = connection.execute("SELECT sequence FROM identity").fetchone()[0].to_bytes(8, "big")
    slot = number + zlib.crc32(number).to_bytes(4, "big")
    (path / "raft.mark").write_bytes(slot.ljust(512, b"\0") + slot)
    return path


def dump(path: Path) -> list[str]:
    with closing(sqlite3.connect(path / "raft.db")) as connection:
        return list(connection.iterdump())


@pytest.mark.parametrize("format", [2, 3])
def test_directories_of_formats_2_and_3_are_read_completely(tmp_path: Path, format: int) -> None:
    with closing(open_log(written(tmp_path / "node", format), cluster="clüster")) as log:
        assert log.identity == Identity(cluster="clüster", cluster_id="id", node=1, directory=DIRECTORY, incarnation=2)
        assert log.groups == {1: group(1), 2: group(2), 3: DESTROYED}
        assert log.nodes == "1 a:1"
        assert contents(log) == {
            1: (1, 10, 0, LOG.entries, (LOG.hard_state, ConfState()), Snapshot()),
            2: (5, 8, 1, entries(5, 8), (HardState(1, 0, 8), CONF), snapshot(6)),
        }


def test_format_3_is_written_exactly_as_in_the_golden_dump(tmp_path: Path) -> None:
    with closing(open_log(tmp_path / "now", cluster="clüster")) as log:
        write_all(log, [LOG, *RECORDS])
        log.commit([DESTROYED, NodesRecord("1 a:1")])
    assert dump(tmp_path / "now") == dump(written(tmp_path / "then", 3))


@pytest.mark.parametrize("format", [2, 3])
@pytest.mark.parametrize("border", [2**32, 2**63 - 2**32])
def test_writing_very_large_indexes_works_without_changing_the_logs_format_version(
    tmp_path: Path, format: int, border: int
) -> None:
    directory = written(tmp_path / "node", format)
    replacing = [Entry(EntryType.EntryNormal, 2, index, b"new") for index in range(border - 1, border + 3)]
    first = entries(border - 3, border + 5)
    for write, expected in [
        (Write(2, first, snapshot=snapshot(border - 4)), first),
        (Write(2, replacing, HardState(2, 0, border)), first[:2] + replacing),
        (Write(2, snapshot=snapshot(border, term=2), compact_to=border), replacing[2:]),
        (Write(2, snapshot=snapshot(border + 9, term=2)), []),
    ]:
        with closing(open_log(directory, cluster="clüster")) as log:
            log.commit([write])
            assert [contents(log)[id][3] for id in (1, 2)] == [LOG.entries, expected]
    with closing(sqlite3.connect(directory / "raft.db")) as connection:
        assert connection.execute("SELECT format FROM identity").fetchall() == [(format,)]


@pytest.mark.parametrize("groups", [1, 3])
# At entry sizes of 1,350, 2,030 and 6,130 bytes, one row fewer fits into an SQLite page.
@pytest.mark.parametrize("size", [200, 1000, 1350, 2030, 4060, 6130, 65536])
def test_sqlite_log_files_are_at_most_220_percent_of_the_size_of_the_entry_data(
    tmp_path: Path, size: int, groups: int
) -> None:
    count = 600_000 // size // groups
    with closing(open_log(tmp_path)) as log:
        log.commit([group(id + 1) for id in range(groups)])
        added = [Entry(EntryType.EntryNormal, 1, index + 1, bytes(size)) for index in range(count)]
        log.commit([Write(id + 1, [entry]) for entry in added for id in range(groups)])
    assert sum(file.stat().st_size for file in tmp_path.iterdir()) <= 2.2 * size * count * groups


def test_a_directory_of_format_1_is_refused(tmp_path: Path) -> None:
    directory = written(tmp_path / "node", 1)
    with pytest.raises(DataDirectoryError) as refused:
        open_log(directory)
    assert refused.value.problem == "has format 1; this version reads 2 and 3"
    assert "raftexample convert" in refused.value.way_out


def test_a_rocksdb_log_of_an_unknown_format_is_refused_with_the_format_number(tmp_path: Path) -> None:
    rocksdb = pytest.importorskip("pyraft.host.log.rocksdb")
    names = {"cluster": "c", "cluster_id": "one", "node": 1}
    with closing(rocksdb.open_rocksdb(tmp_path, **names)) as store:
        store._database.put(b"v", b"9")
    with pytest.raises(DataDirectoryError, match="has format b'9'"):
        rocksdb.open_rocksdb(tmp_path, **names)
