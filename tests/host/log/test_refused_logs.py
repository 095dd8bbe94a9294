"""Damage that a start, a copy or a load of a log must refuse, also where all checksums are right."""

import errno
import os
import struct
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest
from disk_setup import PLACES, RocksPlace, SegmentsPlace, entries, group, reopened, scratch, snapshot

from pyraft.disk.directory import DATA, DataDirectoryError, kind_of, reset_mark
from pyraft.disk.interface import Write
from pyraft.disk.transaction import LogSummary
from pyraft.host.log import migration, offline, records
from pyraft.host.log.segments import files, frames, store
from pyraft.host.log.segments.reading import read_segments
from pyraft.util import native
from raftpb import HardState

pytestmark = pytest.mark.slow

ON_DISK = [kind for kind in PLACES if kind in DATA]
SUMMARY = LogSummary(1, term=3, commit=4, offset=2, offset_term=2, last=6, snapshot=3)
"""The log that `fill` writes."""


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(store, "MIN_SEGMENT_BYTES", 600)
    monkeypatch.setattr(files, "ZEROED_BYTES", 100)
    with scratch() as home:
        yield home / "node"


def fill(place):
    with closing(place.open()) as log:
        log.commit([group(1), Write(1, entries(1, 6, term=2, size=1), HardState(3, 0, 4))])
        log.commit([Write(1, snapshot=snapshot(3, term=2), compact_to=2)])
    return place


def segment(node, number=1):
    return files.path_of(node / "raft.segments", number)


def overwrite(path, at, data):
    with path.open("r+b") as file:
        file.seek(at)
        file.write(data)


def flip(path, at):
    overwrite(path, at, bytes([path.read_bytes()[at] ^ 1]))


def end_of_log(node):
    with closing(read_segments(node / "raft.segments", 0)) as found:
        return found.segments[-1].end


def append_frame(node, items, **wrong):
    """Append a frame with right checksums. It continues the log, but for the fields in `wrong`."""
    with closing(read_segments(node / "raft.segments", 0)) as found:
        last = found.segments[-1]
        fields = {"salt": last.salt, "sequence": found.sequence + 1, "durable": found.sequence, "previous": found.crc}
        overwrite(last.path, last.end, frames.encode_frame(**fields | wrong, items=items))


def numbers(**changes):
    return records.encode_numbers(replace(SUMMARY, **changes))


def entry_item(index, term):
    return frames.ENTRIES, 1, next(frames.encode_entries(entries(index, index, term), SUMMARY.commit))


# -- a start


def test_segment_with_a_change_in_any_byte_is_refused(node):
    place = fill(SegmentsPlace(node))
    for at in range(end_of_log(node)):
        flip(segment(node), at)
        with pytest.raises(DataDirectoryError, match="is damaged"):
            place.open()
        flip(segment(node), at)
    assert list(reopened(place)) == [1]


def test_damaged_commit_is_refused_if_only_the_next_one_shows_that_it_was_synced(node):
    place = fill(SegmentsPlace(node))
    end = end_of_log(node)
    append_frame(node, [entry_item(7, 3)])
    reset_mark(node)  # A power failure may take the mark back.
    flip(segment(node), end - 1)
    with pytest.raises(DataDirectoryError, match="is corrupt, and others follow it"):
        place.open()


@pytest.mark.parametrize("wrong", [{}, {"salt": 5}, {"previous": 5}, {"sequence": 99}], ids=str)
def test_frame_counts_only_if_it_continues_the_log(node, wrong):
    place = fill(SegmentsPlace(node))
    append_frame(node, [entry_item(7, 3)], **wrong)
    with closing(place.open()) as log:
        assert log.load(1).last_index() == (6 if wrong else 7)


def test_segment_of_another_log_is_refused_although_its_numbers_fit(node):
    for directory, salt in [(node, 1), (node.with_name("other"), 2)]:
        log = store.open_segments(directory, cluster="cluster", cluster_id="id", node=1, random=lambda _, n=salt: n)
        with closing(log):
            log.commit([group(1), Write(1, entries(1, 1, size=1000))])
            log.maintain()
    segment(node.with_name("other"), 2).replace(segment(node, 2))
    with pytest.raises(DataDirectoryError, match="its header is corrupt"):
        SegmentsPlace(node).open()


def test_renamed_segment_is_refused(node):
    place = fill(SegmentsPlace(node))
    segment(node).rename(segment(node, 2))
    with pytest.raises(DataDirectoryError, match="its header is corrupt"):
        place.open()


WRONG_NUMBERS = {
    "commit beyond the end": ("contradicts itself", numbers(commit=7)),
    "snapshot beyond the commit": ("contradicts itself", numbers(commit=2)),
    "compacted beyond the snapshot": ("contradicts itself", numbers(offset=4)),
    "no last entry": ("entry 7", numbers(last=7)),
    "another snapshot": ("does not belong to its log", numbers(snapshot=4)),
    "short record": ("cannot be read", b"short"),
}
WRONG_ITEMS = {
    **{name: (problem, (frames.NUMBERS, 1, data)) for name, (problem, data) in WRONG_NUMBERS.items()},
    "gap": ("entry 7 of group 1 is missing", entry_item(8, 2)),
    "falling term": ("entry 7 of group 1 is missing", entry_item(7, 1)),
    "snapshot's term": ("does not belong", (frames.SNAPSHOT, 1, records.encode_snapshot(snapshot(3, term=1)))),
    "group without a log": ("do not match", (frames.GROUP, 2, records.encode_group(group(2)))),
}


@pytest.mark.parametrize(("problem", "item"), WRONG_ITEMS.values(), ids=WRONG_ITEMS)
def test_segments_that_contradict_themselves_are_refused(node, problem, item):
    place = fill(SegmentsPlace(node))
    append_frame(node, [item])
    with pytest.raises(DataDirectoryError, match=f"is damaged: .*{problem}"):
        place.open()


def key(kind, *numbers):
    return kind + b"".join(number.to_bytes(8) for number in numbers)


WRONG_PAIRS = {
    **{name: (problem, key(b"l", 1), data) for name, (problem, data) in WRONG_NUMBERS.items()},
    "gap": ("entry 5 of group 1 does not follow", key(b"e", 1, 4), None),
    "falling term": ("entry 5 of group 1 does not follow", key(b"e", 1, 5), struct.pack(">QB", 1, 0)),
    "no snapshot": ("does not belong", key(b"s", 1), None),
    "group without a log": ("do not match", key(b"l", 1), None),
    "no identity": ("no valid identity", b"i", None),
}


@pytest.mark.parametrize(("problem", "name", "value"), WRONG_PAIRS.values(), ids=WRONG_PAIRS)
def test_rocksdb_log_that_contradicts_itself_is_refused(node, problem, name, value):
    rocksdict = pytest.importorskip("rocksdict")
    place = fill(RocksPlace(node))
    with closing(rocksdict.Rdict(str(node / "raft.rocksdb"), rocksdict.Options(raw_mode=True))) as database:
        if value is None:
            del database[name]
        else:
            database[name] = value
    with pytest.raises(DataDirectoryError, match=f"is damaged: .*{problem}"):
        place.open()


@pytest.mark.parametrize("kind", ON_DISK)
def test_copy_of_a_log_that_lacks_only_the_last_start_is_refused(node, kind):
    place = fill(PLACES[kind](node))
    older = place.kill(node.parent)
    place.open().close()
    (node / "raft.mark").replace(older.directory / "raft.mark")
    with pytest.raises(DataDirectoryError, match="replaced by an older copy"):
        older.open()


@pytest.mark.parametrize("command", [offline.reading, offline.changing])
def test_commands_refuse_segments_whose_first_start_wrote_only_zeros(node, command):
    SegmentsPlace(node).open().close()
    reset_mark(node)
    segment(node).write_bytes(bytes(100))
    with pytest.raises(DataDirectoryError, match="nothing was ever written"), command(node):
        pass


@pytest.mark.parametrize(("number", "is_disk_failure"), [(errno.ENOSPC, True), (errno.EACCES, False)])
def test_refused_start_says_whether_the_disk_has_failed(node, monkeypatch, number, is_disk_failure):
    monkeypatch.setattr(native, "write_at", Mock(side_effect=OSError(number, os.strerror(number))))
    with pytest.raises(DataDirectoryError) as refused:
        SegmentsPlace(node).open()
    assert refused.value.is_disk_failure == is_disk_failure


# -- a copy or a load


def write_idle_group(log):
    """Leave a snapshot, a whole item and the first entry of another as all that the first segment is needed for."""
    log.commit([group(1), group(2), group(3), Write(1, snapshot=snapshot(10, data=b"idle state"))])
    log.commit([Write(1, entries(11, 12, size=2))])
    log.commit([Write(1, entries(13, 15, size=2))])
    log.commit([Write(1, entries(14, 14, term=2, size=2))])
    log.commit([Write(2, snapshot=snapshot(1, data=bytes(50_000)))])


def write_until_copied(log):
    for index in range(2, 30):
        log.maintain()
        log.commit([Write(2, snapshot=snapshot(index, data=bytes(1000)))])


def test_idle_group_is_copied_unchanged_so_that_its_segment_can_go(node):
    place = SegmentsPlace(node)
    with closing(place.open()) as log:
        write_idle_group(log)
        before = reopened(place.kill(node.parent))[1]
        write_until_copied(log)
    assert not segment(node).exists()
    assert reopened(place)[1] == before


@pytest.mark.parametrize("data", [b"idle state", b"11.11.", b"13.13.", None], ids=["snapshot", "item", "part", "frame"])
def test_damage_is_refused_instead_of_copied_with_a_new_checksum(node, data):
    with closing(SegmentsPlace(node).open()) as log:
        write_idle_group(log)
        flip(segment(node), segment(node).read_bytes().index(data) if data else frames.HEADER_BYTES)
        with pytest.raises(DataDirectoryError, match=r"00000001\.log: is damaged: the record at byte"):
            write_until_copied(log)
        with pytest.raises(RuntimeError, match="earlier error"):
            log.commit([group(4)])


def test_commit_is_refused_if_the_mark_cannot_be_read(node, monkeypatch):
    with closing(SegmentsPlace(node).open()) as log:
        monkeypatch.setattr(native, "read_at", Mock(side_effect=OSError(errno.EIO, "cannot read")))
        with pytest.raises(OSError, match=r"cannot read: .*raft\.mark"):
            log.commit([group(1)])


def test_snapshot_that_is_damaged_after_the_start_is_not_loaded(node):
    with closing(fill(SegmentsPlace(node)).open()) as log:
        flip(segment(node), segment(node).read_bytes().index(b"state"))
        with pytest.raises(DataDirectoryError, match="is corrupt"):
            log.load(1)


MISTAKES = {
    "entry": lambda write: replace(write, entries=write.entries and entries(3, 6, term=2, size=2)),
    "vote": lambda write: replace(write, hard_state=write.hard_state and HardState(3, 1, 4)),
    "snapshot": lambda write: replace(write, snapshot=snapshot(3, 2, b"other")) if write.hard_state else write,
}


@pytest.mark.parametrize("mistake", MISTAKES.values(), ids=MISTAKES)
def test_migration_whose_copy_differs_is_refused_and_keeps_the_old_log(node, monkeypatch, mistake):
    place = fill(SegmentsPlace(node))
    before = reopened(place)
    monkeypatch.setattr(migration, "Write", lambda *values, **named: mistake(Write(*values, **named)))
    with pytest.raises(DataDirectoryError, match="differs from the original"):
        migration.migrate(node, "segments", "sqlite")
    assert kind_of(node) == "segments"
    assert reopened(place) == before
