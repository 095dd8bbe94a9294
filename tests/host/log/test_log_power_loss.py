"""A log keeps what it has acknowledged, whichever step of a start, a commit or a migration the power fails at."""

import shutil
from contextlib import closing
from functools import partial
from importlib.util import find_spec
from itertools import accumulate
from unittest.mock import patch

import pytest
from disk_setup import entries, group, snapshot
from needs import needs_recorder
from power_cuts import PowerCuts, acknowledge

from pyraft.disk.directory import DATA, DataDirectoryError, kind_of, lost
from pyraft.disk.interface import Admission, GroupRecord, Write
from pyraft.host.log.kinds import choose_kind, find_kind
from pyraft.host.log.migration import migrate
from pyraft.host.log.segments import files, store
from raftpb import HardState
from rafttest.storage.model import StoreState, read
from rafttest.storage.promises import asks_for_sync

pytestmark = [pytest.mark.long, needs_recorder]

ROCKSDB = [pytest.param("rocksdb", id="rocksdb_log")] if find_spec("rocksdict") else []
KINDS = ["segments", "sqlite", *ROCKSDB]


def append(index, *, sync=True):
    """The entry spans several sectors, so that a sync of its neighbour does not save it."""
    return Write(1, entries(index, index, size=600), HardState(1, 0, index), sync=sync)


RECORDS = [
    group(1),
    append(1, sync=False),
    append(2),
    append(3, sync=False),
    Admission("id"),  # changes nothing, but asks for a sync
    append(4, sync=False),
    append(5, sync=False),
    append(6),
    Write(1, snapshot=snapshot(6), compact_to=6, sync=False),
    *(append(index, sync=index % 2 == 0) for index in range(7, 13)),
]
VERSIONS = list(accumulate(([record] for record in RECORDS), StoreState.with_batch, initial=StoreState("id")))
"""What the log holds after each number of records."""


def start(root, kind=""):
    directory = root / "node"
    return find_kind(choose_kind(directory, kind)).open(directory, cluster="cluster", cluster_id="id", node=1)


def version_of(log):
    """Return how many of the records `log` holds."""
    state = read(log)
    assert state in VERSIONS
    return max(number for number, version in enumerate(VERSIONS) if version == state)


def commit(kind, count, root, *, room=8000):
    """Start, and commit the next `count` records. As on a real node, a segment has `room` ahead of most commits."""
    with patch.object(store, "MIN_SEGMENT_BYTES", 3000), patch.object(files, "ZEROED_BYTES", room):
        log = start(root, kind)
        found = version_of(log)
        acknowledge(version=found, starts=log.identity.incarnation)
        for version, record in enumerate(RECORDS[found : found + count], found + 1):
            log.maintain()
            log.commit([record])
            if asks_for_sync(record):
                acknowledge(version=version)
    return log


def fill(kind, count, root):
    with closing(start(root, kind)) as log:
        for record in RECORDS[:count]:
            log.commit([record])


def check_log(kind, root, acknowledged):
    with closing(start(root, kind)) as log:
        assert version_of(log) >= acknowledged.get("version", 0)
        assert log.identity.incarnation > acknowledged.get("starts", 0)


@pytest.mark.parametrize("room", [8000, 100])
def test_segments_keep_synced_commits_and_all_before_them(room):
    PowerCuts(partial(check_log, "segments")).during(partial(commit, "segments", len(RECORDS), room=room))


@pytest.mark.parametrize(
    ("kind", "count", "fault"), [("segments", 8, "kill"), ("segments", 8, "failed sync"), ("sqlite", 3, "failed sync")]
)
def test_start_after_a_fault_keeps_all_that_it_has_found(kind, count, fault):
    cuts = PowerCuts(partial(check_log, kind))
    cuts.after_each(fault, partial(commit, kind, count), then=partial(commit, kind, 0))


@pytest.mark.parametrize("kind", KINDS)
def test_start_keeps_the_unsynced_commit_of_a_killed_process(kind):
    cuts = PowerCuts(partial(check_log, kind), has_journal=kind == "rocksdb")
    cuts.after(partial(commit, kind, 2), partial(commit, kind, 0))


@pytest.mark.parametrize("kind", KINDS)
def test_log_that_is_lost_with_the_power_is_not_taken_for_a_new_one(kind):
    def check(root, acknowledged):
        for path in list((root / "node").glob(f"{DATA[kind]}*")):
            shutil.move(path, root)
        with pytest.raises(DataDirectoryError, match="is missing or empty, after"):
            start(root, kind)

    PowerCuts(check, has_journal=kind == "rocksdb").after(partial(commit, kind, 0))


def sync_without_a_change(kind, root):
    log = commit(kind, 2, root)
    log.commit([Admission("id")])
    acknowledge(version=2)
    return log


@pytest.mark.parametrize("kind", KINDS)
def test_synced_commit_that_changes_nothing_keeps_the_unsynced_one_before_it(kind):
    PowerCuts(partial(check_log, kind), has_journal=kind == "rocksdb").after(partial(sync_without_a_change, kind))


def commit_after_freeing_space(kind, root):
    log = start(root, kind)
    log.commit([group(1), GroupRecord(2, "gone", 7, is_destroyed=True)])
    log.maintain()  # RocksDB begins a new write-ahead log.
    log.commit([append(1)])
    return log


@pytest.mark.parametrize("kind", ROCKSDB)
def test_commit_after_a_group_was_destroyed_stays(kind):
    def check(root, acknowledged):
        with closing(start(root, kind)) as log:
            assert log.load(1).last_index() == 1

    PowerCuts(check, has_journal=True).after(partial(commit_after_freeing_space, kind))


def write_to_two_write_ahead_logs(root):
    """Do as RocksDB does while a full memtable waits for its flush, which a real one ends at a time of its own."""
    from pyraft.host.log.rocks_files import RocksFiles

    watched = RocksFiles(root, list, lost)
    for name, sync in [("000004.log", True), ("000004.log", False), ("000009.log", True)]:
        with (root / name).open("ab") as file:
            file.write(b"batch ")
        watched.note_write()
        if sync:
            watched.sync()


def test_sync_of_rocksdb_keeps_the_unsynced_batches_of_its_earlier_write_ahead_log():
    def check(root, acknowledged):
        assert [path.read_bytes() for path in sorted(root.iterdir())] == [b"batch batch ", b"batch "]

    PowerCuts(check).after(write_to_two_write_ahead_logs)


def migrate_log(source, target, root):
    migrate(root / "node", source, target)


@pytest.mark.parametrize(("source", "target"), [("sqlite", "segments"), ("segments", "sqlite")])
def test_migration_leaves_a_whole_log_of_either_kind(source, target):
    def check(root, acknowledged):
        assert kind_of(root / "node") in ([target] if "done" in acknowledged else [source, target])
        check_log("", root, {"version": 10, "starts": 1})

    PowerCuts(check, partial(fill, source, 10)).during(partial(migrate_log, source, target))
