"""`SegmentLog`: reuse of disk space, reading old entries, damage, and the file format."""

import os
import random
import threading
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from disk_setup import (
    LOG,
    MemoryPlace,
    SegmentsPlace,
    SqlitePlace,
    contents,
    entries,
    group,
    killed,
    scratch,
    snapshot,
    view,
    write_all,
)
from test_disk import Model

from pyraft import CompactedError, MemoryStorage
from pyraft.disk.directory import DataDirectoryError
from pyraft.disk.interface import GroupRecord, LogStore, NodesRecord, Write
from pyraft.host.errors import LogError
from pyraft.host.log.segments import files, frames, store
from raftpb import Entry, HardState

IDS = (1, 2, 3, 2**63 - 1)


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    with scratch() as home:
        yield home


@pytest.fixture
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    """Segments that are full after a few commits."""
    monkeypatch.setattr(store, "MIN_SEGMENT_BYTES", 600)
    monkeypatch.setattr(store, "_MIN_COPIED", 150)
    monkeypatch.setattr(files, "ZEROED_BYTES", 100)
    monkeypatch.setattr(frames, "ITEM_BYTES", 200)


def segments(directory: Path) -> list[Path]:
    return sorted((directory / "raft.segments").iterdir())


def test_log_reopens_after_one_transaction_appends_to_a_group_at_a_huge_index_and_destroys_the_group(
    tmp_path: Path,
) -> None:
    last = 1 << 40
    place = SegmentsPlace(tmp_path / "node")
    with closing(place.open()) as log:
        write_all(log, [Write(1, snapshot=snapshot(last))])
        log.commit([Write(1, entries(last + 1, last + 2)), GroupRecord(1, "group 1", 7, is_destroyed=True)])
    with closing(place.open()) as log:
        assert log.groups[1].is_destroyed


# -- space


def mirror(storage: MemoryStorage, write: Write) -> None:
    """Do what a host does with the log that it was given."""
    received = write.snapshot
    if received is not None:
        index, conf_state = received.metadata.index, received.metadata.conf_state
        if write.hard_state is None:
            storage.create_snapshot(index, conf_state, received.data)
        else:
            storage.apply_snapshot(received)
    storage.append(write.entries)
    if write.hard_state is not None:
        storage.set_hard_state(write.hard_state)
    if write.compact_to >= storage.first_index():
        storage.compact(write.compact_to)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(16))
@pytest.mark.usefixtures("short")
def test_no_data_is_lost_when_old_segments_are_reclaimed(tmp_path: Path, seed: int) -> None:
    """A log in segment files and a reference log in memory get the same random writes, enough for old segments to be
    reclaimed. Their contents must be equal after each simulated crash and each reopening.
    """
    chance = random.Random(seed)
    place, expected = SegmentsPlace(tmp_path / "node"), MemoryPlace(tmp_path).open()
    log = place.open()
    models = {id: Model(id, MemoryStorage()) for id in IDS}
    for one in (log, expected):
        one.commit([group(id) for id in IDS])
    views = {id: log.load(id) for id in IDS}

    def check(found: LogStore) -> None:
        assert contents(found) == contents(expected)
        assert (found.groups, found.nodes) == (expected.groups, expected.nodes)

    for step in range(150):
        kinds = ("append", "append", "commit", "snapshot", "receive" if chance.random() < 0.1 else "append")
        busy = IDS[:2] if chance.random() < 0.9 else IDS
        writes = [
            models[chance.choice(busy)].move(chance.choice(kinds), chance.randint(1, 6))
            for _ in range(chance.choice((1, 1, 3)))
        ]
        log.maintain()
        for one in (log, expected):
            one.commit([*writes, NodesRecord(f"{step // 10}")])
        for write in writes:
            mirror(views[write.group], write)  # type: ignore[arg-type]
        if step % 15 == 0:
            assert {id: view(views[id]) for id in IDS} == {id: view(model.storage) for id, model in models.items()}
            with closing(place.kill(tmp_path / str(step)).open()) as after:
                check(after)
        if chance.random() < 0.05:
            log.close()
            log = place.open()
            views = {id: log.load(id) for id in IDS}
            check(log)
    log.close()
    assert int(segments(tmp_path / "node")[0].stem) > 1, "the first one went"


@pytest.mark.long
def test_disk_usage_stays_bounded_although_an_idle_group_holds_old_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "MIN_SEGMENT_BYTES", 16 << 10)
    monkeypatch.setattr(files, "ZEROED_BYTES", 4 << 10)
    sizes = []
    with closing(SegmentsPlace(tmp_path).open()) as log:
        log.commit([group(1), group(2), Write(2, entries(1, 10, size=1000), HardState(1, 0, 10))])
        for index in range(1, 3001):
            log.maintain()
            log.commit([Write(1, entries(index, index, size=25), HardState(1, 0, index))])
            if index % 100 == 0:
                log.commit([Write(1, snapshot=snapshot(index), compact_to=index - 50)])
                sizes.append(sum(path.stat().st_size for path in segments(tmp_path)))
        needed = sum(log._locations.live.values())
        assert log.load(2).entries(1, 11, 1 << 60) == entries(1, 10, size=1000)
    assert max(sizes) < 3 * max(needed, 16 << 10) + (32 << 10)
    assert max(sizes[15:]) <= max(sizes[:15]), "it does not grow"


class Cycles:
    """Writes entries of 1,000 bytes to group 1, in commits of ten."""

    def __init__(self, log: LogStore, directory: Path) -> None:
        self.log, self.directory, self.index = log, directory, 0
        log.commit([group(1), group(2)])

    def write(self, count: int, *, keeping: int = 0) -> None:
        """`keeping`: a snapshot after each commit leaves so many."""
        for _ in range(count // 10):
            self.index += 10
            ten = [Entry(term=1, index=index, data=bytes(1000)) for index in range(self.index - 9, self.index + 1)]
            self.commit(Write(1, ten, HardState(1, 0, self.index)))
            if keeping:
                self.compact(keeping)

    def compact(self, keeping: int = 0) -> None:
        self.commit(Write(1, snapshot=snapshot(self.index), compact_to=self.index - keeping))

    def commit(self, record: Write | GroupRecord) -> None:
        self.log.commit([record])
        for _ in range(3):
            self.log.maintain()

    def size(self) -> int:
        return sum(path.stat().st_size for path in segments(self.directory))


@pytest.fixture
def cycles(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cycles]:
    monkeypatch.setattr(store, "MIN_SEGMENT_BYTES", 16 << 10)
    monkeypatch.setattr(files, "ZEROED_BYTES", 4 << 10)
    with closing(SegmentsPlace(tmp_path).open()) as log:
        yield Cycles(log, tmp_path)


@pytest.mark.slow
def test_segment_files_are_reused_across_compactions_instead_of_deleted(
    cycles: Cycles, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(4):
        cycles.write(1000)
        cycles.compact()
    before = cycles.size()
    monkeypatch.setattr(Path, "unlink", lambda path: pytest.fail(f"{path} was deleted"))
    for _ in range(4):
        cycles.write(1000)
        cycles.compact()
    assert 1_000_000 < before <= cycles.size() < 2_600_000


def test_disk_usage_shrinks_when_less_is_written_between_compactions(cycles: Cycles) -> None:
    cycles.write(3000)
    cycles.compact()
    assert cycles.size() > 3_000_000
    cycles.write(100)
    cycles.compact()
    cycles.write(50)
    assert cycles.size() < 600_000


def test_disk_usage_shrinks_after_a_burst_if_compaction_keeps_the_log_short(cycles: Cycles) -> None:
    cycles.write(1000)
    cycles.compact(50)
    cycles.write(2700, keeping=50)
    assert cycles.size() < 300_000


def test_the_space_of_a_destroyed_group_is_given_back_at_once(cycles: Cycles) -> None:
    cycles.write(3000)
    cycles.compact(1000)
    cycles.commit(GroupRecord(1, "group 1", 7, is_destroyed=True))
    assert cycles.size() < 600_000


def test_small_appends_share_a_look_at_the_space_but_a_compaction_or_low_space_gets_one_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks, make_space = [], store.SegmentLog._make_space
    monkeypatch.setattr(store.SegmentLog, "_make_space", lambda log: looks.append(log) or make_space(log))

    def looks_after(*writes: Write) -> int:
        looks.clear()
        for write in writes:
            log.commit([write])
            log.maintain()
        return len(looks)

    with closing(SegmentsPlace(tmp_path).open()) as log:
        log.commit([group(1)])
        assert looks_after(*(Write(1, entries(index, index)) for index in range(1, 11))) == 1
        assert looks_after(Write(1, entries(11, 11, size=store._LOOK_BYTES))) == 1
        assert looks_after(Write(1, snapshot=snapshot(10), compact_to=10)) == 1
        log.maintain()
        log.is_space_low = lambda: True
        assert looks_after(Write(1, entries(12, 12))) == 1


def test_idle_log_copies_on_past_a_long_run_of_dead_entries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "MIN_SEGMENT_BYTES", 16 << 10)
    monkeypatch.setattr(store, "_MIN_COPIED", 150)
    monkeypatch.setattr(files, "ZEROED_BYTES", 100)
    with closing(SegmentsPlace(tmp_path).open()) as log:
        for index in range(1, 201):
            write_all(log, [Write(1, entries(index, index, size=500)), Write(2, entries(index, index, size=1))])
            log.maintain()
        log.commit([GroupRecord(1, "group 1", 7, is_destroyed=True)])
        while log.maintain():
            pass
        assert sum(path.stat().st_size for path in segments(tmp_path)) < 150_000


# -- old entries


def test_entries_read_from_disk_match_memory_storage_for_each_range_and_size_limit(tmp_path: Path) -> None:
    with closing(SegmentsPlace(tmp_path).open()) as log:
        write_all(log, [Write(1, entries(first, first + 9, term=first, size=30)) for first in range(1, 100, 10)])
        storage = log.load(1)
        storage.append(more := entries(101, 103, term=99))
        every = [entry for first in range(1, 100, 10) for entry in entries(first, first + 9, term=first, size=30)]
        expected = MemoryStorage()
        expected.append(every + more)
        for lo, hi, size in [
            (1, 104, 1 << 60),
            (1, 104, 0),
            (35, 36, 0),
            (35, 104, 700),
            (95, 104, 600),
            (99, 104, 130),
        ]:
            assert storage.entries(lo, hi, size) == expected.entries(lo, hi, size)
        assert [storage.term(index) for index in range(104)] == [expected.term(index) for index in range(104)]


def test_reading_entries_compacted_after_load_raises_compacted_error(tmp_path: Path) -> None:
    with closing(SegmentsPlace(tmp_path).open()) as log:
        write_all(log, [Write(1, entries(index, index), HardState(1, 0, index)) for index in range(1, 11)])
        storage = log.load(1)
        # This compacts the log on disk. `storage`, which the event loop reads, has not been told yet.
        log.commit([Write(1, snapshot=snapshot(8), compact_to=6)])
        with pytest.raises(CompactedError):
            storage.entries(2, 5, 1 << 60)
        assert storage.entries(7, 9, 1 << 60) == entries(7, 8)


@pytest.mark.slow
@pytest.mark.usefixtures("short")
def test_another_thread_reads_correct_entries_while_segments_are_written_and_reclaimed(tmp_path: Path) -> None:
    problems: list[object] = []
    with closing(SegmentsPlace(tmp_path).open()) as log:
        write_all(log, [Write(1, entries(1, 50), HardState(1, 0, 50)), Write(2, [])])
        storage, expected = log.load(1), entries(1, 50)
        done = threading.Event()

        def read() -> None:
            while not done.is_set():
                if storage.entries(1, 51, 1 << 60) != expected:
                    problems.append("other entries")

        reader = threading.Thread(target=read)
        reader.start()
        for index in range(1, 1001):
            log.maintain()
            log.commit([Write(2, entries(index, index), HardState(1, 0, index))])
            if index % 20 == 0:
                log.commit([Write(2, snapshot=snapshot(index), compact_to=index)])
        done.set()
        reader.join()
    assert problems == []


# -- damage

Damage = Callable[[Path], None]


def flip(segment: int, at: int) -> Damage:
    def run(directory: Path) -> None:
        path = segments(directory)[segment]
        data = bytearray(path.read_bytes())
        data[at] ^= 0x10
        path.write_bytes(data)

    return run


def cut(size: int) -> Damage:
    return lambda directory: os.truncate(segments(directory)[-1], size)


def remove(segment: int) -> Damage:
    return lambda directory: segments(directory)[segment].unlink()


def remove_all(directory: Path) -> None:
    for path in segments(directory):
        path.unlink()


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """A node with three segments, all of which are needed."""
    directory = tmp_path / "node"
    with closing(SegmentsPlace(directory).open()) as log:
        write_all(log, [LOG, Write(2, entries(1, 4), HardState(1, 0, 4))])
        for id in (3, 4):
            log._begin_segment()
            write_all(log, [Write(id, entries(1, 5)), Write(id, entries(6, 7)), Write(id, entries(8, 8))])
    return directory


DAMAGES: dict[str, tuple[str, Damage]] = {
    "a header": ("its header is corrupt", flip(1, 20)),
    "the first header": ("later segments exist, but the beginning", flip(0, 20)),
    "the last header": ("its header is corrupt", flip(2, 20)),
    "the head of a segment": ("at byte 32, is corrupt, and others follow it", flip(1, 40)),
    "cut to nothing": ("its header is corrupt", cut(0)),
    "cut in the head": ("but 18 were acknowledged", cut(40)),
    "a segment is gone": ("00000002.log: is damaged: it is missing, but held data that is needed", remove(1)),
    "the last segment is gone": ("it is missing, but the log continues in it", remove(2)),
    "all segments are gone": ("is missing or empty, after 18 transactions", remove_all),
}


@pytest.mark.parametrize(("problem", "damage"), DAMAGES.values(), ids=DAMAGES)
def test_opening_a_damaged_segment_log_fails_with_advice_to_add_the_node_again_under_a_new_id(
    node: Path, problem: str, damage: Damage
) -> None:
    damage(node)
    for _ in range(2):
        with pytest.raises(DataDirectoryError, match=problem) as refused:
            SegmentsPlace(node).open()
        assert "add it again under a new id" in refused.value.way_out


def test_reading_entries_damaged_while_the_log_is_open_raises_log_error(node: Path) -> None:
    with closing(SegmentsPlace(node).open()) as log:
        storage = log.load(3)
        flip(1, 500)(node)
        # A `LogError` from a read stops the node, as a failed write does.
        with pytest.raises(LogError, match=r"reading old entries: .*corrupt"):
            storage.entries(1, 9, 1 << 20)


@pytest.mark.usefixtures("short")
def test_log_that_lost_the_segment_that_overwrote_conflicting_entries_is_refused(tmp_path: Path) -> None:
    """A log stores entries 1 to 9 in one segment file. A new leader overwrites entries 4 to 9, and its entries go to a
    second file. That file is then lost. The first file still has an entry for every index, so the log looks complete.
    Opening it must fail all the same, or the overwritten entries would return.
    """
    place = SegmentsPlace(tmp_path)
    writes = [Write(1, entries(1, 9), HardState(1, 0, 3)), Write(1, entries(4, 9, term=2), HardState(2, 0, 9))]
    with closing(place.open()) as log:
        log.commit([group(1)])
        for write in writes:
            log.commit([write])
            log._begin_segment()
    segments(tmp_path)[1].unlink()
    with pytest.raises(DataDirectoryError, match=r"00000002.log: is damaged: it is missing"):
        place.open()


@pytest.mark.long
def test_a_flipped_bit_is_either_refused_or_leaves_the_loaded_log_unchanged(node: Path, tmp_path: Path) -> None:
    with closing(SegmentsPlace(killed(node, tmp_path / "whole")).open()) as log:
        expected = contents(log)
    chance = random.Random(1)
    refused = 0
    for number in range(150):
        copy = killed(node, tmp_path / str(number))
        segment = chance.randrange(3)
        used = segments(node)[segment].read_bytes().rstrip(b"\0")
        flip(segment, chance.randrange(len(used)))(copy)
        try:
            log = SegmentsPlace(copy).open()
        except DataDirectoryError:
            refused += 1
        else:
            with closing(log):
                assert contents(log) == expected
    assert refused > 140


@pytest.mark.slow
def test_a_torn_last_write_is_dropped_and_overwritten(tmp_path: Path) -> None:
    with closing(SegmentsPlace(tmp_path / "node").open()) as log:
        write_all(log, [LOG])
        before = log._chain.last.end
        mark = (tmp_path / "node" / "raft.mark").read_bytes()
        log.commit([Write(1, entries(11, 20, term=3)), GroupRecord(7, "group 7", 1)])
        end = log._chain.last.end
    (tmp_path / "node" / "raft.mark").write_bytes(mark)  # it was not written yet
    for size in range(before, end, 7):
        copy = killed(tmp_path / "node", tmp_path / str(size))
        path = segments(copy)[-1]
        path.write_bytes(path.read_bytes()[:size] + bytes(random.Random(size).randbytes(300)))
        with closing(SegmentsPlace(copy).open()) as log:
            assert log.load(1).last_index() == 10
            log.commit([Write(1, entries(11, 11, term=4))])
        with closing(SegmentsPlace(copy).open()) as log:
            assert log.load(1).entries(11, 12, 0) == entries(11, 11, term=4)


def test_a_lost_unsynced_write_also_drops_the_later_unsynced_write(tmp_path: Path) -> None:
    """A power failure can lose one unsynced write and keep a later one. A reopened log must then ignore both."""
    with closing(SegmentsPlace(tmp_path).open()) as log:
        write_all(log, [LOG])
        begin = log._chain.last.end
        log.commit([Write(1, hard_state=HardState(3, 2, 6), sync=False)])
        end = log._chain.last.end
        log.commit([Write(1, hard_state=HardState(3, 2, 7), sync=False)])
    path = segments(tmp_path)[-1]
    data = path.read_bytes()
    path.write_bytes(data[:begin] + bytes(end - begin) + data[end:])
    with closing(SegmentsPlace(tmp_path).open()) as log:
        assert log.load(1).initial_state()[0] == HardState(3, 2, 5)


@pytest.mark.usefixtures("short")
def test_stale_records_in_a_reused_segment_file_are_ignored(tmp_path: Path) -> None:
    node, files_used = tmp_path / "node", set()
    with closing(SegmentsPlace(node).open()) as log:
        log.commit([group(1)])
        for index in range(1, 400):
            log.maintain()
            log.commit([Write(1, entries(index, index), HardState(1, 0, index))])
            log.commit([Write(1, snapshot=snapshot(index), compact_to=index)])
            files_used.add(log._chain.last.path.stat().st_ino)
            if index % 40 == 0:
                with closing(SegmentsPlace(killed(node, tmp_path / str(index))).open()) as after:
                    assert view(after.load(1)) == view(log.load(1))
        assert log._chain.last.number > 5 * len(files_used)


@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.usefixtures("short")
def test_a_crash_while_switching_to_a_new_segment_loses_no_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_named: bool
) -> None:
    """A Raft log is stored as a series of segment files. It prepares its next file, possibly by reusing an old one. It
    is interrupted before it stores any entry there. It must reopen with unchanged contents.
    """
    place = SegmentsPlace(tmp_path / "node")
    log = place.open()
    log.commit([group(1)])
    for index in range(1, 60):
        log.maintain()
        log.commit([Write(1, entries(index, index), HardState(1, 0, index))])
        log.commit([Write(1, snapshot=snapshot(index), compact_to=index)])
    expected = contents(log)

    def end_at_the_old_segment(write, fd, *arguments):
        if fd != log._chain.last.fd:
            return write(fd, *arguments)
        if is_named:  # the frame that names the next segment is written
            write(fd, *arguments)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        for name in ("pwrite", "pwritev"):
            patch.setattr(os, name, partial(end_at_the_old_segment, getattr(os, name)))
        with pytest.raises(KeyboardInterrupt):
            log._begin_segment()
    number = log._chain.last.number
    log.close()
    assert segments(tmp_path / "node")[-1].stem == f"{number + 1:08}"
    for _ in range(2):
        with closing(place.open()) as again:
            assert contents(again) == expected


@pytest.mark.skipif(not hasattr(os, "pwritev"), reason="needs pwritev")
def test_a_commit_is_stored_whole_although_each_write_is_short(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def first_half(data):
        return data[: (len(data) + 1) // 2]

    pwrite, pwritev = os.pwrite, os.pwritev
    place = SegmentsPlace(tmp_path / "node")
    with closing(place.open()) as log, monkeypatch.context() as patch:
        log.commit([group(1)])
        patch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, first_half(data), offset))
        patch.setattr(os, "pwritev", lambda fd, buffers, *more: pwritev(fd, [first_half(buffers[0])], *more))
        for index in (1, 2, 3):
            log.commit([Write(1, entries(index, index), HardState(1, 0, index))])
        expected = contents(log)
    with closing(place.open()) as again:
        assert contents(again) == expected


def test_open_segment_log_stays_locked_against_a_second_open_even_if_its_lock_file_is_deleted(tmp_path: Path) -> None:
    with closing(SegmentsPlace(tmp_path).open()):
        with pytest.raises(DataDirectoryError, match=r"raft.lock: is locked by process"):
            SegmentsPlace(tmp_path).open()
        (tmp_path / "raft.lock").unlink()
        with pytest.raises(DataDirectoryError, match=r"raft.segments: is locked by another process"):
            SegmentsPlace(tmp_path).open()


def test_a_log_of_another_kind_is_refused_with_the_migrate_log_command(tmp_path: Path) -> None:
    SegmentsPlace(tmp_path).open().close()
    way_out = f"migrate-log --from segments --to sqlite {tmp_path}"
    with pytest.raises(DataDirectoryError, match=f"holds a log of the kind segments, .*{way_out}"):
        SqlitePlace(tmp_path).open()


@pytest.mark.parametrize(
    ("count", "entries"),
    [
        pytest.param(2, b"\0\0\0\0\1x", id="an entry is missing"),
        pytest.param(1, b"\0\0\0\0\2x", id="an entry is cut short"),
        pytest.param(1, b"\0\0\0\0\1xy", id="bytes are left"),
        pytest.param(1, b"\x09\0\0\0\1x", id="an unknown type"),
    ],
)
def test_a_malformed_entries_record_is_reported_as_damage(tmp_path, count, entries):
    with pytest.raises(DataDirectoryError, match="is damaged"):
        frames.decode_entries(frames.ENTRIES_HEAD.pack(1, 1, count, 0) + entries, tmp_path)


# -- the format


def test_format_1_is_written_and_read_exactly_as_in_the_golden_segment(tmp_path: Path) -> None:
    with closing(SegmentsPlace(tmp_path / "node").open()) as log:
        write_all(log, [LOG, Write(1, snapshot=snapshot(5, term=2), compact_to=3)])
        log.commit([GroupRecord(2, "group 2", 7, is_destroyed=True), NodesRecord("1 a:1")])
        log.commit([Write(1, entries(11, 12, term=3), HardState(2**40, 1, 11))])
        expected = contents(log)
    (path,) = segments(tmp_path / "node")
    # Do not update this file: a released format never changes, and a new format gets a new number.
    known = (Path(__file__).parent / "segments_1.hex").read_text(encoding="ascii")
    assert path.read_bytes().rstrip(b"\0").hex(" ", 32) == known.rstrip("\n").replace("\n", " ")
    path.write_bytes(bytes.fromhex(known))
    with closing(SegmentsPlace(tmp_path / "node").open()) as log:
        assert contents(log) == expected


def test_a_newer_format_is_refused(node: Path) -> None:
    path = segments(node)[0]
    text = path.read_bytes()[:8] + (2).to_bytes(4) + path.read_bytes()[12:28]
    path.write_bytes(text + zlib.crc32(text).to_bytes(4) + path.read_bytes()[32:])
    with pytest.raises(DataDirectoryError, match=r"has format 2; this version reads 1. Use the version that wrote it"):
        SegmentsPlace(node).open()
