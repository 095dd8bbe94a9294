"""The format of a data directory: what an earlier version has written is read, or refused with the way out.

`format_2.sql` and `format_1.sql` hold the tables of a directory of each format. A format that has been released is
never changed: a new one gets a new number, and a file of its own here.
"""

import sqlite3
import zlib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from disk_setup import CONF, DIRECTORY, LOG, contents, entries, group, open_log, scratch, snapshot, write_all

from pyraft.host.identity import Identity
from pyraft.host.log.directory import DataDirectoryError
from pyraft.host.log.interface import GroupRecord, NodesRecord, Write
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


def test_a_directory_of_format_2_is_read(tmp_path: Path) -> None:
    with closing(open_log(written(tmp_path / "node", 2), cluster="clüster")) as log:
        assert log.identity == Identity(cluster="clüster", cluster_id="id", node=1, directory=DIRECTORY, incarnation=2)
        assert log.groups == {1: group(1), 2: group(2), 3: DESTROYED}
        assert log.nodes == "1 a:1"
        assert contents(log) == {
            1: (1, 10, 0, LOG.entries, (LOG.hard_state, ConfState()), Snapshot()),
            2: (5, 8, 1, entries(5, 8), (HardState(1, 0, 8), CONF), snapshot(6)),
        }


def test_format_2_is_written_as_it_ever_was(tmp_path: Path) -> None:
    with closing(open_log(tmp_path / "now", cluster="clüster")) as log:
        write_all(log, [LOG, *RECORDS])
        log.commit([DESTROYED, NodesRecord("1 a:1")])
    assert dump(tmp_path / "now") == dump(written(tmp_path / "then", 2))


def test_a_directory_of_format_1_is_refused(tmp_path: Path) -> None:
    directory = written(tmp_path / "node", 1)
    with pytest.raises(DataDirectoryError) as refused:
        open_log(directory)
    assert refused.value.problem == "has format 1; this version reads 2"
    assert "raftexample convert" in refused.value.way_out


def test_a_rocksdb_log_of_another_format_is_refused_by_name(tmp_path: Path) -> None:
    rocksdb = pytest.importorskip("pyraft.host.log.rocksdb")
    names = {"cluster": "c", "cluster_id": "one", "node": 1}
    with closing(rocksdb.open_rocksdb(tmp_path, **names)) as store:
        store._database.put(b"v", b"9")
    with pytest.raises(DataDirectoryError, match="has format b'9'"):
        rocksdb.open_rocksdb(tmp_path, **names)
