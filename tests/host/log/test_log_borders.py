"""What a log stores and returns at its borders: within one commit, between memory and disk, and when it closes."""

import asyncio
import errno
import os
import subprocess
import sys
import threading
from contextlib import closing, suppress
from dataclasses import replace
from itertools import combinations, product

import pytest
from disk_setup import (
    CONF,
    LOG,
    PLACES,
    SegmentsPlace,
    complete,
    entries,
    group,
    reopened,
    scratch,
    snapshot,
    start,
    view,
    write_all,
)
from stopped_nodes import describe

from pyraft import NO_LIMIT, CompactedError, MemoryStorage, SnapshotOutOfDateError, UnavailableError
from pyraft.disk.interface import Write
from pyraft.host.errors import LogError
from raftpb import HardState
from rafttest.storage.model import RefusedRecordError, StoreState, read

pytestmark = pytest.mark.slow

ON_DISK = [kind for kind in PLACES if kind != "memory"]


@pytest.fixture
def tmp_path():
    with scratch() as home:
        yield home


@pytest.fixture(params=PLACES)
def place(request, tmp_path):
    return PLACES[request.param](tmp_path)


def test_each_record_of_a_commit_sees_the_log_as_the_earlier_ones_have_left_it(place):
    """Each valid sequence of two writes and a snapshot gets a group, which has the entries 1 to 4 of term 1."""
    snapshots = [Write(0, snapshot=snapshot(index, term)) for index in (2, 3, 4, 5) for term in (1, 2)]
    appends = [Write(0, entries(*run, size=1)) for run in [(2, 2, 2), (3, 4, 1), (3, 4, 2), (4, 5, 2), (5, 5, 1)]]
    earlier = [*appends, snapshots[1], *(Write(0, snapshot=snapshot(index), compact_to=index) for index in (2, 3))]
    stored, batch, expected = [], [], {}
    for id, writes in enumerate(product(earlier, earlier, snapshots), 1):
        records = [group(id), Write(id, entries(1, 4, size=1)), *(replace(write, group=id) for write in writes)]
        with suppress(RefusedRecordError):
            expected |= StoreState().with_batch(records).groups
            stored += records[:2]
            batch += records[2:]
    assert len(expected) > 200
    with closing(place.open()) as log:
        log.commit(stored)
        log.commit(batch)
    with closing(place.open()) as log:
        assert read(log).groups == expected


@pytest.mark.parametrize("term", [2**32 - 1, 2**32])
def test_numbers_around_32_bits_are_kept(place, term):
    with closing(place.open()) as log:
        write_all(log, [Write(1, hard_state=HardState(term, 1, 0))])
    with closing(place.open()) as log:
        assert log.load(1).initial_state()[0] == HardState(term, 1, 0)


def test_entry_with_a_term_beyond_63_bits_is_refused(place):
    """A compiled `Entry` raises TypeError before the log sees it."""
    with closing(place.open()) as log, pytest.raises((ValueError, TypeError)):
        write_all(log, [Write(1, entries(1, 1, term=2**63))])


def test_sqlite_log_resumes_without_the_commit_that_found_no_space(tmp_path):
    with closing(PLACES["sqlite"](tmp_path).open()) as log:
        write_all(log, [LOG])
        log.connection.execute("PRAGMA max_page_count=20")
        with pytest.raises(OSError, match="SQLITE_FULL"):
            log.commit([Write(1, entries(11, 12, term=2, size=100_000))])
        log.resume()
        log.commit([Write(1, entries(11, 11, term=2))])
        assert list(read(log).groups[1].entries) == entries(1, 11, term=2)


def test_recovery_stores_its_new_founding_number(place):
    with closing(place.open()) as log:
        write_all(log, [LOG, Write(1, snapshot=snapshot(3, term=2))])
        with log.transaction(sync=True) as transaction:
            transaction.refound(replace(group(1), founding=8))
    with closing(place.open()) as log:
        assert log.groups[1].founding == 8


def test_cleared_sqlite_log_keeps_no_entry_snapshot_or_hard_state(tmp_path):
    with closing(PLACES["sqlite"](tmp_path).open()) as log:
        write_all(log, [LOG, Write(1, snapshot=snapshot(3, term=2))])
        with log.transaction(sync=True) as transaction:
            transaction.clear(1)
    assert reopened(tmp_path) == {1: view(MemoryStorage())}


def test_segments_are_read_whole_although_each_read_is_short(tmp_path, monkeypatch):
    place, pread = SegmentsPlace(tmp_path), os.pread
    with closing(place.open()) as log:
        write_all(log, [Write(1, entries(1, 10, size=200))])
    expected = reopened(place)
    monkeypatch.setattr(os, "pread", lambda fd, size, at: pread(fd, min(size, 1000), at))
    assert reopened(place) == expected


def outcome(call, *arguments):
    try:
        return call(*arguments)
    except (CompactedError, UnavailableError, SnapshotOutOfDateError) as error:
        return type(error)


def answers(storage):
    """Return all terms, and all ranges of entries with each limit at which one more fits."""
    found = [view(storage), *(outcome(storage.term, index) for index in range(12))]
    for lo, hi in combinations(range(1, storage.last_index() + 2), 2):
        found.append(whole := outcome(storage.entries, lo, hi, NO_LIMIT))
        size = 0
        for entry in whole if isinstance(whole, list) else []:
            size += entry.encoded_size()
            found += [storage.entries(lo, hi, size - 1), storage.entries(lo, hi, size)]
    return found


CHANGES = [
    *(("append", entries(first, first + 1, term=4)) for first in (2, 5, 6, 7, 9)),
    *(("compact", index) for index in (0, 1, 5, 6, 7, 8)),
    *(("apply_snapshot", snapshot(index, term=4)) for index in (0, 1, 9)),
    *(("create_snapshot", index, CONF, b"state") for index in (0, 5, 8)),
]


def test_loaded_log_answers_like_a_memory_storage_on_both_sides_of_its_last_entry_on_disk(place):
    on_disk = [*entries(1, 1), *entries(2, 4, term=2), *entries(5, 5, term=2, size=100)]
    with closing(place.open()) as log:
        write_all(log, [Write(1, on_disk)])
        for method, *arguments in CHANGES:
            loaded, expected = log.load(1), MemoryStorage()
            expected.append(on_disk)
            for storage in (loaded, expected):
                storage.append(entries(6, 8, term=3))
            for _ in range(2):  # The second call is out of date.
                assert outcome(getattr(loaded, method), *arguments) == outcome(getattr(expected, method), *arguments)
            assert answers(loaded) == answers(expected), (method, arguments)


@pytest.mark.parametrize("kind", [kind for kind in ON_DISK if kind != "sqlite"])
def test_read_that_begins_in_entries_compacted_meanwhile_does_not_return_later_ones(tmp_path, kind):
    with closing(PLACES[kind](tmp_path).open()) as log:
        write_all(log, [Write(1, entries(index, index)) for index in range(1, 6)])
        storage = log.load(1)
        log.commit([Write(1, snapshot=snapshot(3), compact_to=3)])
        with pytest.raises(CompactedError):
            storage.entries(2, 6, NO_LIMIT)


def test_empty_log_takes_its_first_members_from_a_snapshot_at_index_0(place):
    with closing(place.open()) as log:
        storage = log.load(1)
        storage.apply_snapshot(snapshot(0, term=0))
        assert storage.initial_state()[1] == CONF


@pytest.mark.parametrize("kind", ON_DISK)
def test_closed_log_refuses_every_call(tmp_path, kind):
    log = PLACES[kind](tmp_path).open()
    log.close()
    for call in (lambda: log.commit([group(1)]), lambda: log.load(1), log.maintain):
        with pytest.raises(RuntimeError, match="is closed"):
            call()


def test_close_waits_for_the_writes_that_were_queued_during_a_commit_and_ends_the_thread(place):
    async def scenario():
        others = set(threading.enumerate())
        writer, outcomes = await start(place, 1), []
        (thread,) = set(threading.enumerate()) - others
        writer.submit((Write(1, entries(1, 1)),), outcomes.append)
        await asyncio.sleep(0)  # The commit begins.
        writer.submit((Write(1, entries(2, 2)),), outcomes.append)
        await writer.close()
        assert outcomes == [None, None]
        thread.join(10)
        assert not thread.is_alive()

    complete(scenario())
    with closing(place.open()) as log:
        assert log.load(1).last_index() == 2


def test_busy_writer_gives_its_store_nothing_after_a_failed_commit(tmp_path, monkeypatch):
    """A store of the user's may not stop by itself. Each write arrives during the commit of the one before."""
    terms = []

    def commit(records):
        terms.extend(record.hard_state.term for record in records)
        if terms[-1] == 2:
            raise OSError(errno.EIO, "the sync has failed")

    async def scenario():
        writer, loop = await start(PLACES["memory"](tmp_path), 1), asyncio.get_running_loop()
        monkeypatch.setattr(writer.store, "commit", commit)
        third = loop.create_future()

        def submit(term, done):
            writer.submit((Write(1, hard_state=HardState(term, 0, 0)),), done)

        # The second commit begins one turn of the loop after the first has ended.
        submit(1, lambda _: loop.call_soon(loop.call_soon, submit, 3, third.set_result))
        loop.call_soon(submit, 2, lambda _: None)
        assert isinstance(await third, LogError)
        await writer.close()

    complete(scenario())
    assert terms == [1, 2]


CLOSE_IN_A_CHILD = """
import os, sys
from pyraft.disk.directory import DirectoryLockedError
from pyraft.host.log.interface import GroupRecord
from pyraft.host.log.kinds import find_kind

def start(kind):
    return find_kind(kind).open(f"{sys.argv[1]}/{kind}", cluster="cluster", cluster_id="id", node=1)

logs = {kind: start(kind) for kind in sys.argv[2:]}
if os.fork() == 0:
    for log in logs.values():
        log.close()
    sys.exit()
assert os.wait()[1] == 0
for kind, log in logs.items():
    try:
        start(kind)
    except DirectoryLockedError:
        log.commit([GroupRecord(1, "a", 7)])
    log.close()
"""


@pytest.mark.posix
def test_log_stays_locked_and_usable_when_a_child_process_closes_its_copy(tmp_path):
    subprocess.run([sys.executable, "-c", CLOSE_IN_A_CHILD, tmp_path, *ON_DISK], check=True, timeout=60)
    for kind in ON_DISK:
        assert list(reopened(PLACES[kind](tmp_path / kind))) == [1]


@pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="needs root")
def test_command_run_by_root_leaves_no_file_that_the_nodes_user_cannot_open(tmp_path):
    SegmentsPlace(tmp_path).open().close()
    (tmp_path / "raft.lock").unlink()
    for path in (tmp_path, *tmp_path.rglob("*")):
        os.chown(path, 4321, 4321)
    describe(tmp_path)
    assert (tmp_path / "raft.lock").stat().st_uid == 4321
