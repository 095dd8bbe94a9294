"""The on-disk shard, which must match the in-memory shard in behaviour and snapshots, and its space limits."""

import asyncio
import importlib.util
import shutil
from contextlib import ExitStack, closing
from random import Random
from types import SimpleNamespace

import pytest

from examples.shardkv.levels import LEVELS
from examples.shardkv.shard import Shard, durable, machine, records, table
from examples.shardkv.shard.commands import NO_COMMAND, Code, Kind, Operation, Order, Reply, Step
from examples.shardkv.shard.durable import DurableShard
from examples.shardkv.shard.in_sqlite import SqliteDatabase
from examples.shardkv.shard.records import ALL_BUCKETS, Page
from examples.shardkv.slots import slot_of
from examples.shardkv.states import StateOptions, States, database_of
from pyraft.host import Members, MemoryFiles, NewerVersionError, Request, SnapshotStore
from raftpb import SnapshotMetadata

ROCKSDB = pytest.param("rocksdb", marks=pytest.mark.skipif(not importlib.util.find_spec("rocksdict"), reason="extra"))
TAGS = [b"{a}", b"{b}"]
SLOT = slot_of(TAGS[0])


@pytest.fixture(params=["sqlite", ROCKSDB])
def open_shard(request, tmp_path):
    with ExitStack() as stack:
        yield lambda name: stack.enter_context(closing(DurableShard(database_of(request.param)(tmp_path / name))))


def give(shard, *commands):
    return shard.apply([Request(1, 1, one if isinstance(one, bytes) else one.encode()) for one in commands])


def own(shard, slot=SLOT, number=1):
    give(shard, Order(Step.PREPARE, slot, number), Order(Step.OWN, slot, number, bytes(16)))


def snapshot(write):
    store = SnapshotStore(MemoryFiles())
    writer = store.begin(1)
    write(writer)
    reader = store.open(1, writer.finish(SnapshotMetadata(index=1, term=1), Members(), b"", True))
    reader.saved = b"of the snapshot"
    return reader


def snapshot_of(data):
    def write(writer):
        with writer.open("state") as file:
            file.write(data)

    return snapshot(write)


def draw(random, shard):
    tag = random.choice(TAGS)
    slot, key = slot_of(tag), tag + b"%d" % random.randrange(12)
    view = shard.view(slot)
    if random.random() < 0.7:
        session = random.choice([0, slot << 48 | 1])
        return Operation(random.choice([*Kind]), key, b"%d" % random.randrange(99), session, random.randrange(9))
    step = random.choice([*Step])
    page = Page(random.getrandbits(64), b"", b"", [(b"k" + key, b"filled")]).encode()
    data = {Step.OWN: view.total(), Step.FREEZE: bytes(8), Step.FILL: page}.get(step, b"")
    return Order(step, slot, view.epoch + (step in (Step.PREPARE, Step.FREEZE)), data)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_durable_shard_matches_an_in_memory_shard_across_restarts_and_snapshots(open_shard, seed, monkeypatch):
    monkeypatch.setattr(table, "_CACHE_BYTES", 1000)
    random, model, shard, name = Random(seed), Shard(), open_shard("0"), "0"
    for round in range(1, 7):
        for _ in range(60):
            batch = [draw(random, model) for _ in range(random.randint(1, 4))]
            assert give(shard, *batch) == give(model, *batch)
        if round == 3:
            assert give(shard, LEVELS.request(2)) == give(model, LEVELS.request(2))
        shard.save(b"saved")
        with closing(shard.capture()) as captured:
            kept = model.capture()()
            batch = [draw(random, model) for _ in range(20)]
            assert give(shard, *batch) == give(model, *batch)
            shard.save(b"later")
            assert snapshot(captured.write).read("state") == kept
        assert kept.startswith(b"shard 1\n" if round < 3 else b"shard 2\n")
        if round % 2:
            shard = open_shard(name := str(round))
            shard.install_files(snapshot_of(model.capture()()))
            assert shard.saved() == b"of the snapshot"
        else:
            give(shard, *(draw(random, model) for _ in range(20)))  # not saved, and so lost
            shard.close()
            shard = open_shard(name)
        assert (shard.digest(), shard.size(), shard.version) == (model.digest(), model.size(), model.version)
        for slot in map(slot_of, TAGS):
            assert shard.scan(slot, b"", b"", 99) == model.scan(slot, b"", b"", 99)
            assert shard.page(slot, ALL_BUCKETS, b"") == model.page(slot, ALL_BUCKETS, b"")


def test_truncated_snapshot_is_refused_and_leaves_the_state_unchanged(open_shard):
    model, shard = Shard(), open_shard("a")
    for one, value in ((model, b"new"), (shard, b"old")):
        own(one)
        give(one, Operation(Kind.PUT, TAGS[0], value))
    shard.save(b"saved")
    with pytest.raises(ValueError, match="cut short"):
        shard.install_files(snapshot_of(model.capture()()[:-1]))
    shard.close()
    assert open_shard("a").get(TAGS[0]).data == b"old"


def test_dropped_slot_reads_as_empty_at_once_and_its_rows_are_deleted_incrementally(open_shard, monkeypatch):
    monkeypatch.setattr(durable, "_SWEEP_BYTES", 5000)
    shard = open_shard("a")
    own(shard)
    give(shard, *(Operation(Kind.PUT, TAGS[0] + b"%d" % number, bytes(500)) for number in range(50)))
    give(shard, Order(Step.FREEZE, SLOT, 2, bytes(8)), Order(Step.DROP, SLOT, 2))
    own(shard, number=3)
    give(shard, Operation(Kind.PUT, TAGS[0] + b"49", b"back"))
    shard.save(b"saved")
    shard.close()
    shard = open_shard("a")
    assert shard.has_discarded
    for _ in range(20):
        assert shard.scan(SLOT, b"", b"", 99).pairs == [(TAGS[0] + b"49", b"back")]
        give(shard, NO_COMMAND)
    assert not shard.has_discarded
    assert len([*shard._database.items(b"", b"\xff")]) == 1


def test_shard_size_limit_applies_until_the_upgrade_to_feature_level_2(monkeypatch):
    monkeypatch.setattr(machine, "MAX_BYTES", 10)
    shard, put = Shard(), Operation(Kind.PUT, TAGS[0], bytes(20))
    own(shard)
    before, _, later = give(shard, put, LEVELS.request(2), put)
    assert (Reply.decode(before).code, Reply.decode(later).code) == (Code.TOO_LARGE, Code.DONE)
    with pytest.raises(NewerVersionError):
        give(shard, LEVELS.request(4))


def test_copying_a_sparse_subset_of_a_slots_records_scans_a_bounded_number_of_bytes_per_page(monkeypatch):
    monkeypatch.setattr(records, "_MAX_PASSED_BYTES", 10_000)
    source, copy = records.Records(), records.Records()
    for number in range(500):
        source.put(b"%d" % number, bytes(100))
    pages = [source.page(1, b"")]
    while pages[-1].end:
        pages.append(source.page(1, pages[-1].end))
    for page in pages:
        copy.replace(page)
    assert len(pages) > 10
    assert copy.sums()[:16] == source.sums()[:16] != bytes(16)


@pytest.mark.parametrize(("free", "is_short"), [(900, False), (400, True)])
def test_reusable_sqlite_pages_count_as_free_disk_space_up_to_half_of_min_free_bytes(
    tmp_path, monkeypatch, free, is_short
):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free))
    with closing(States(StateOptions(min_free_bytes=1000), 1, tmp_path)) as states:
        asyncio.run(states.open(1))
        states.measure()
        assert states.shortage
        monkeypatch.setattr(SqliteDatabase, "reusable_bytes", lambda _: 5000)
        states.measure()
        assert bool(states.shortage) == is_short


def test_no_disk_space_shortage_is_reported_for_a_file_system_of_reported_size_zero(tmp_path, monkeypatch):
    monkeypatch.setattr("os.statvfs", lambda _: SimpleNamespace(f_frsize=512, f_blocks=0, f_bfree=0, f_bavail=0))
    with closing(States(StateOptions(), 1, tmp_path)) as states:
        states.measure()
        assert not states.shortage


def test_durable_shard_writes_log_no_warning(open_shard, caplog):
    own(open_shard("state"))
    assert caplog.messages == []
