"""Snapshots that `SqliteStorage` receives in chunks, and keeps on disk until they are read."""

import errno
import os
import sys
import tracemalloc
from contextlib import ExitStack

import pytest
from needs import needs_recorder

from pyraft import Config, Peer, RawNode, SnapshotUnavailableError, StorageError
from pyraft.disk.files import DiskFiles
from pyraft.io import SqliteStorage, snapshot_files
from pyraft.util import native
from raftpb import EntryType, Snapshot, decode_change
from rafttest.storage import check_crashes

PIECE = bytes(range(256)) * 400


def pieces(count=8):
    return (PIECE for _ in range(count))


def settle(node):
    while node.has_ready():
        node.storage.save(ready := node.ready())
        for entry in ready.committed_entries:
            if entry.type is not EntryType.EntryNormal:
                node.apply_conf_change(decode_change(entry))
        node.advance()


def write(node, data=b"value"):
    node.propose(data)
    settle(node)


@pytest.fixture
def start(tmp_path):
    storages = []

    def start(path=tmp_path / "log", **options):
        storages.append(SqliteStorage(path, create=True, **options))
        node = RawNode(Config(id=1, storage=storages[-1], max_entry_size=0))
        node.bootstrap([Peer(1)])
        settle(node)
        node.campaign()
        settle(node)
        return node, storages[-1]

    yield start
    for storage in storages:
        storage.close()


@pytest.mark.parametrize("count", [0, 1, 8])
@pytest.mark.parametrize("in_memory", [False, True])
def test_chunked_snapshot_reads_back_intact_and_gets_its_own_file_only_if_large(start, tmp_path, count, in_memory):
    node, storage = start(":memory:") if in_memory else start()
    storage.make_snapshot(node, pieces(count))
    assert storage.snapshot().data == PIECE * count
    assert storage.snapshot() is storage.snapshot(), "the file is read once"
    assert len(list(tmp_path.glob("*snapshot*"))) == (count == 8 and not in_memory)
    if not in_memory:
        storage.close()
        with SqliteStorage(tmp_path / "log") as reopened:
            assert reopened.snapshot().data == PIECE * count


def test_snapshot_is_stored_intact_when_its_chunks_reuse_one_buffer(start):
    def refilling():
        buffer = bytearray(100_000)
        for number in range(6):
            buffer[:] = bytes([number]) * len(buffer)
            yield memoryview(buffer)

    node, storage = start()
    storage.make_snapshot(node, refilling())
    assert storage.snapshot().data == b"".join(bytes([number]) * 100_000 for number in range(6))


@pytest.mark.parametrize(("size", "files"), [(100_000, 0), (400_000, 1)])
def test_memoryview_piece_is_measured_in_bytes_not_items(start, tmp_path, size, files):
    node, storage = start()
    storage.make_snapshot(node, iter([memoryview(bytes(size)).cast("Q")]))
    assert (storage.snapshot().data, len(list(tmp_path.glob("*snapshot*")))) == (bytes(size), files)


@pytest.mark.slow
@pytest.mark.parametrize(("count", "is_due"), [(0, True), (8, False)])
def test_ten_thousand_entries_make_a_snapshot_due_after_an_empty_snapshot_but_not_after_a_large_one(
    start, count, is_due
):
    node, storage = start()
    storage.make_snapshot(node, pieces(count))
    for _ in range(10_000):
        node.propose(b"value")
    settle(node)
    assert storage.needs_snapshot(node) is is_due


def test_making_a_large_snapshot_never_holds_all_its_data_in_memory(start):
    node, storage = start()
    tracemalloc.start()
    try:
        storage.make_snapshot(node, pieces(100))
        write(node)
        storage.needs_snapshot(node), storage.begin_snapshot(node)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 20 * len(PIECE)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems cannot tell who has a file open")
def test_replaced_snapshot_file_is_truncated_incrementally(start, monkeypatch):
    monkeypatch.setattr(snapshot_files, "_STEP_BYTES", len(PIECE))
    node, storage = start()
    storage.make_snapshot(node, pieces(3))
    write(node)
    sizes, truncate = [], os.ftruncate
    monkeypatch.setattr(os, "ftruncate", lambda descriptor, size: sizes.append(size) or truncate(descriptor, size))
    storage.make_snapshot(node, pieces())
    assert sizes == [2 * len(PIECE), len(PIECE)]


@pytest.mark.parametrize("how", ["hard link", pytest.param("open file", marks=pytest.mark.posix)])
def test_replaced_snapshot_file_stays_intact_for_a_hard_link_or_an_open_reader(start, tmp_path, monkeypatch, how):
    monkeypatch.setattr(snapshot_files, "_STEP_BYTES", len(PIECE))
    node, storage = start()
    storage.make_snapshot(node, pieces(3))
    write(node)
    (old,) = tmp_path.glob("*snapshot*")
    with ExitStack() as stack:
        if how == "hard link":
            (tmp_path / "backup").hardlink_to(old)
            read = (tmp_path / "backup").read_bytes
        else:
            read = stack.enter_context(old.open("rb")).read
        storage.make_snapshot(node, pieces())
        assert (old.exists(), read() == PIECE * 3) == (False, True)


@pytest.mark.slow
def test_needs_snapshot_compares_the_log_size_with_the_snapshot_that_an_overridden_method_returns(start, monkeypatch):
    node, storage = start(":memory:")
    storage.make_snapshot(node, b"reference")
    whole = Snapshot(bytes(5 << 20), storage.snapshot().metadata)
    monkeypatch.setattr(storage, "snapshot", lambda: whole)
    write(node, bytes(17 << 20))
    assert not storage.needs_snapshot(node)
    write(node, bytes(3 << 20))
    assert storage.needs_snapshot(node)


def failing(error):
    yield from pieces()
    raise error


@pytest.mark.parametrize(
    ("make_data", "error", "words"),
    [
        (lambda: failing(KeyError("own")), KeyError, "own"),
        (lambda: failing(OSError(errno.EIO, "own")), StorageError, "the log is unchanged"),
        (lambda: iter([*pieces(), "text"]), TypeError, "a piece of data is of type str"),
        (lambda: iter([7]), TypeError, "a piece of data is of type int"),
        (lambda: {b"key": b"value"}, TypeError, "expected bytes, or an iterator"),
    ],
)
def test_failing_chunk_iterator_leaves_the_previous_snapshot_and_the_log_intact(
    start, tmp_path, make_data, error, words
):
    node, storage = start()
    storage.make_snapshot(node, pieces(9))
    write(node)
    with pytest.raises(error, match=words):
        storage.make_snapshot(node, make_data())
    write(node)
    assert (storage.snapshot().data, storage.first_index(), storage.last_index()) == (PIECE * 9, 3, 4)
    assert len(list(tmp_path.glob("*snapshot*"))) == 1


def test_disk_that_fills_up_between_two_pieces_leaves_the_log_usable(start, tmp_path, monkeypatch):
    def filling():
        yield from pieces()
        monkeypatch.setattr(DiskFiles, "free", lambda _: 1000)
        yield PIECE

    node, storage = start()
    with pytest.raises(StorageError, match=r"the log is unchanged.* no space for a snapshot"):
        storage.make_snapshot(node, filling())
    write(node)
    assert (storage.first_index(), list(tmp_path.glob("*snapshot*"))) == (1, [])


@pytest.mark.parametrize("count", [3, 20], ids=["all pieces were taken", "some pieces are left"])
def test_retry_of_a_failed_snapshot_rejects_the_used_generator_and_accepts_a_new_one(start, monkeypatch, count):
    node, storage = start()
    store, used = storage.begin_snapshot(node), pieces(count)
    with monkeypatch.context() as full_disk:
        full_disk.setattr(DiskFiles, "free", lambda _: 0)
        with pytest.raises(StorageError, match="no space"):
            store(used)
    with pytest.raises(ValueError, match="make a new one"):
        store(used)
    assert storage.first_index() == 1
    store(pieces(count))
    assert storage.snapshot().data == PIECE * count


@pytest.mark.parametrize("in_pieces", [False, True])
@pytest.mark.parametrize("size", [3 * len(PIECE), 4 * len(PIECE), 4 * len(PIECE) + 1, 9 * len(PIECE)])
def test_snapshot_is_synced_to_its_last_byte(start, tmp_path, monkeypatch, size, in_pieces):
    monkeypatch.setattr(snapshot_files, "_STEP_BYTES", 4 * len(PIECE))
    node, storage = start()
    durable = {}
    monkeypatch.setattr(DiskFiles, "sync", lambda _, name: durable.update({name: (tmp_path / name).stat().st_size}))
    data = bytes(size)
    parts = [data[at : at + len(PIECE)] for at in range(0, size, len(PIECE))]
    storage.make_snapshot(node, iter(parts) if in_pieces else data)
    assert durable == {"log-snapshot-1": size}


def test_small_snapshot_pieces_are_batched_into_few_writes(start, monkeypatch):
    node, storage = start()
    checks = []
    monkeypatch.setattr(DiskFiles, "free", lambda _: checks.append(1) or 1 << 40)  # One comes before each write.
    small = [number.to_bytes(100) for number in range(10_000)]
    mixed = [*small, PIECE * 3, *small, b"end"]
    storage.make_snapshot(node, iter(mixed))
    assert storage.snapshot().data == b"".join(mixed)
    assert 5 < len(checks) < 15


@pytest.mark.parametrize("damage", ["changed", "EIO", "EACCES"])
def test_damaged_snapshot_file_raises_snapshot_unavailable_error_until_a_new_snapshot_replaces_it(
    start, tmp_path, caplog, monkeypatch, damage
):
    def fail_to_open(path, _flags):
        number = getattr(errno, damage)
        raise OSError(number, os.strerror(number), str(path))

    node, storage = start()
    storage.make_snapshot(node, pieces())
    assert not storage.needs_snapshot(node)
    (path,) = tmp_path.glob("*snapshot*")
    with monkeypatch.context() as disk:
        if damage == "changed":
            path.write_bytes(b"damage" + path.read_bytes()[6:])
        else:
            disk.setattr(native, "open_file", fail_to_open)
        for _ in range(2):
            with pytest.raises(SnapshotUnavailableError, match=r"log-snapshot-1.*Make a new snapshot"):
                storage.snapshot()
    assert caplog.text.count("Make a new snapshot") == 1

    assert storage.needs_snapshot(node), "although nothing was applied since"
    storage.make_snapshot(node, pieces())
    assert not storage.needs_snapshot(node)
    storage.close()
    with SqliteStorage(tmp_path / "log") as reopened:
        assert reopened.snapshot().data == PIECE * 8


@pytest.mark.slow
@pytest.mark.parametrize(("options", "mebibytes"), [({}, 68), ({"log_per_snapshot": 1.5}, 26)])
def test_snapshot_is_due_when_the_log_reaches_a_multiple_of_the_snapshot_size(start, options, mebibytes):
    node, storage = start(":memory:", **options)
    storage.make_snapshot(node, iter([bytes(17 << 20)]))
    written = 0
    while not storage.needs_snapshot(node):
        write(node, bytes(1 << 20))
        written += 1
    assert written == mebibytes


@pytest.mark.parametrize(("value", "error"), [(-1, ValueError), (float("nan"), ValueError), ("1", TypeError)])
def test_invalid_log_per_snapshot_is_refused_before_a_file_is_made(tmp_path, value, error):
    with pytest.raises(error, match="log_per_snapshot"):
        SqliteStorage(tmp_path / "log", log_per_snapshot=value, create=True)
    assert list(tmp_path.iterdir()) == []


class InPieces(SqliteStorage):
    def keep_snapshot(self, index, conf_state, data):
        before, snapshot_files.INLINE_BYTES = snapshot_files.INLINE_BYTES, 0
        try:
            super().keep_snapshot(index, conf_state, iter([data[:3], b"", data[3:]]))
        finally:
            snapshot_files.INLINE_BYTES = before


def open_in_pieces(directory):
    return InPieces(directory / "raft.db", create=not (directory / "raft.db").exists())


@pytest.mark.long
@needs_recorder
def test_chunked_snapshot_files_are_recovered_after_simulated_power_failures():
    assert check_crashes(open_in_pieces, states=100, seed=2).states == 100
