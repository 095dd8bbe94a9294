"""RocksLog: what RocksDB cannot read is an error, and not the end of what there is."""

from contextlib import closing
from pathlib import Path

import pytest
from disk_setup import PLACES, group

from pyraft.host.log.directory import DataDirectoryError
from pyraft.host.log.interface import GroupRecord

pytest.importorskip("rocksdict", reason="the extra rocksdb is not installed")


def test_groups_behind_a_damaged_block_are_not_forgotten(tmp_path: Path) -> None:
    """A group that was destroyed has nothing but its record: no other one would miss it."""
    place = PLACES["rocksdb"](tmp_path / "node")
    ids = range(1, 301)
    with closing(place.open()) as log:
        log.commit([group(id) for id in ids])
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
