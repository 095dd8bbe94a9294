"""Log stores and `LogWriter`: writes survive a close or a kill, and a write that breaks an invariant is refused."""

import asyncio
import errno
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
from disk_setup import (
    CONF,
    LOG,
    PLACES,
    Place,
    SqlitePlace,
    complete,
    contents,
    entries,
    group,
    killed,
    open_log,
    reopened,
    scratch,
    snapshot,
    start,
    view,
    write_all,
)
from hypothesis import given
from hypothesis import strategies as st

from pyraft import COMPILED, MemoryStorage
from pyraft.disk import directory, sqlite
from pyraft.disk.interface import GroupRecord, Record, Write
from pyraft.host.errors import LogError
from pyraft.host.log.memory import MemoryLog
from pyraft.host.log.writer import LogWriter
from raftpb.message import HardState


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    with scratch() as home:
        yield home


@pytest.fixture(params=PLACES)
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Place:
    return PLACES[request.param](tmp_path / "node")


# -- what was written is there


@dataclass
class Model:
    """A group as a host keeps it: each move changes the log in memory and says what to write."""

    group: int
    storage: MemoryStorage
    term: int = 1
    commit: int = 0

    def move(self, kind: str, amount: int) -> Write:
        storage = self.storage
        if kind == "append":
            first = max(self.commit + 1, storage.last_index() + 1 - amount)
            self.term += first <= storage.last_index()
            batch = entries(first, storage.last_index() + amount, self.term)
            storage.append(batch)
            return Write(self.group, batch, self._hard_state())
        if kind == "commit":
            self.commit = min(storage.last_index(), self.commit + amount)
            return Write(self.group, hard_state=self._hard_state(), sync=False)
        made = storage.snapshot().metadata.index
        if kind == "snapshot" and made < self.commit:
            made = min(self.commit, made + amount)
            compact_to = max(0, made - 2)
            taken = storage.create_snapshot(made, CONF, b"state at %d" % made)
            if compact_to >= storage.first_index():
                storage.compact(compact_to)
            return Write(self.group, snapshot=taken, compact_to=compact_to)
        index = storage.last_index() + amount
        received = snapshot(index, self.term, b"received")
        storage.apply_snapshot(received)
        self.commit = index
        return Write(self.group, snapshot=received, hard_state=self._hard_state())

    def _hard_state(self) -> HardState:
        state = HardState(self.term, 0, self.commit)
        self.storage.set_hard_state(state)
        return state


GROUPS = [1, 2, 2**63 - 1]
MOVES = st.tuples(
    st.sampled_from(GROUPS), st.sampled_from(["append", "append", "commit", "snapshot", "receive"]), st.integers(1, 5)
)


@pytest.mark.slow
@pytest.mark.parametrize("kind", PLACES)
@given(batches=st.lists(st.lists(MOVES, min_size=1, max_size=3), max_size=12), kill=st.booleans())
def test_a_log_reopened_after_a_close_or_kill_matches_the_writes(
    kind: str, batches: list[list[tuple[int, str, int]]], kill: bool
) -> None:
    models = {id: Model(id, MemoryStorage()) for id in GROUPS}

    async def run(home: Path) -> Place:
        place = PLACES[kind](home / "node")
        log = await start(place, *GROUPS)
        for batch in batches:
            await asyncio.gather(*(log.write(models[id].move(move, amount)) for id, move, amount in batch))
        left = place.kill(home) if kill else place
        await log.close()
        return left

    with scratch() as home:
        place = complete(run(home))
        for _ in range(2):  # reading changes nothing
            assert reopened(place) == {id: view(model.storage) for id, model in models.items()}


def test_a_new_directory_is_private_and_empty(tmp_path: Path) -> None:
    with closing(open_log(tmp_path / "deep" / "node")) as log:
        assert log.groups == {}
        assert log.nodes == ""
        assert log.place == str(tmp_path / "deep" / "node" / "raft.db")
    assert (tmp_path / "deep" / "node").stat().st_mode & 0o777 == 0o700
    assert reopened(tmp_path / "deep" / "node") == {}


@pytest.mark.parametrize(
    ("error", "opens"),
    [(errno.EINVAL, True), (errno.EACCES, True), (errno.EIO, False)],
    ids=["squashfs", "root's", "EIO"],
)
def test_an_unsyncable_parent_directory_is_tolerated_unless_the_sync_gives_an_io_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int, opens: bool
) -> None:
    """Opening a data directory syncs its parent directory. Some parents cannot be synced at all, such as the root of a
    read-only file system, so only a real I/O error may prevent the opening.
    """

    def sync(path: Path) -> None:
        if path == tmp_path.parent:
            raise OSError(error, "cannot be synced")

    monkeypatch.setattr(directory, "sync_directory", sync)
    with nullcontext() if opens else pytest.raises(directory.DataDirectoryError, match="cannot be synced"):
        directory.DataDirectory(tmp_path / "node", "sqlite").close()
    with nullcontext() if opens else pytest.raises(directory.DataDirectoryError, match="cannot be synced"):
        directory.DataDirectory(tmp_path, "sqlite").close()


def test_load_returns_an_independent_copy_of_the_groups_current_log(place: Place) -> None:
    async def run() -> None:
        log = await start(place)
        assert view(await log.load(7)) == view(MemoryStorage())
        await log.write(group(7), Write(7, entries(1, 2)))
        assert (await log.load(7)).last_index() == 2
        await log.close()
        log = LogWriter(place.open())
        await log.write(Write(7, entries(3, 3)))
        for last in (3, 4):
            loaded = await log.load(7)
            assert loaded.last_index() == last
            loaded.append(entries(last + 1, last + 5))  # the copy is the caller's
            await log.write(Write(7, entries(last + 1, last + 1)))
        await log.close()
        await log.close()
        with pytest.raises(RuntimeError, match="closed"):
            await log.write(Write(7, entries(6, 6)))

    complete(run())


class Counted(MemoryLog):
    """Counts commits."""

    commits = 0

    def commit(self, records: Sequence[Record]) -> None:
        self.commits += 1
        super().commit(records)


def test_concurrent_log_writes_are_stored_in_one_commit() -> None:
    async def run() -> int:
        store = Counted(cluster="cluster", cluster_id="id", node=1)
        log = LogWriter(store)
        await asyncio.gather(*(log.write(group(id), Write(id, entries(1, 3))) for id in range(50)))
        await log.close()
        return store.commits

    assert complete(run()) == 1


def test_commit_of_writes_for_many_groups_uses_one_sqlite_transaction(tmp_path: Path) -> None:
    def sequence() -> int:
        with closing(sqlite3.connect(tmp_path / "raft.db")) as connection:
            return int(connection.execute("SELECT sequence FROM identity").fetchone()[0])

    with closing(open_log(tmp_path)) as log:
        log.commit([record for id in range(50) for record in (group(id), Write(id, entries(1, 3)))])
    assert sequence() == 3, "the first made the file, the second counted the start"
    assert len(reopened(tmp_path)) == 50


def test_a_write_is_stored_even_if_its_caller_is_cancelled(place: Place) -> None:
    async def run() -> None:
        log = await start(place, 1)
        waiter = asyncio.create_task(log.write(Write(1, entries(1, 3))))
        await asyncio.sleep(0)
        waiter.cancel()
        await log.write(Write(1, entries(4, 4)))
        assert waiter.cancelled()
        await log.close()

    complete(run())
    assert reopened(place)[1][1] == 4


def test_an_exception_in_a_write_callback_is_reported_and_does_not_block_other_writes() -> None:
    async def scenario() -> None:
        reported: list[Exception] = []
        writer = LogWriter(MemoryLog(cluster="c", cluster_id="id", node=1), failed=reported.append)
        problems: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: problems.append(context["exception"]))
        mistake = ValueError("a mistake")

        def fail(_: LogError | None) -> None:
            raise mistake

        writer.submit((GroupRecord(1, "group", 1),), fail)
        await writer.write(GroupRecord(2, "another", 1))
        await writer.close()
        assert problems == reported == [mistake]

    asyncio.run(scenario())


def test_load_includes_earlier_writes_whose_callers_were_cancelled(place: Place) -> None:
    async def run() -> None:
        log = await start(place, 1)
        writing = [asyncio.create_task(log.write(Write(1, entries(index, index)))) for index in (1, 2)]
        await asyncio.sleep(0)
        writing.append(asyncio.create_task(log.write(Write(1, entries(3, 3)))))
        await asyncio.sleep(0)
        for waiter in writing:
            waiter.cancel()
        assert (await log.load(1)).last_index() == 3
        await log.close()

    complete(run())


def test_close_completes_pending_writes(place: Place) -> None:
    async def run() -> None:
        log = await start(place, 1)
        writing = [asyncio.create_task(log.write(Write(1, entries(index, index)))) for index in (1, 2)]
        await asyncio.sleep(0)
        await log.close()
        await asyncio.gather(*writing)

    complete(run())
    assert reopened(place)[1][1] == 2


@pytest.mark.slow
def test_the_event_loop_keeps_running_during_a_large_write(tmp_path: Path) -> None:
    async def run() -> int:
        log = await start(SqlitePlace(tmp_path), 1)
        writing = asyncio.create_task(log.write(Write(1, snapshot=snapshot(1, data=bytes(64 << 20)))))
        turns = 0
        while not writing.done():
            await asyncio.sleep(0.001)
            turns += 1
        await log.close()
        return turns

    assert complete(run()) > 5


def test_a_snapshot_keeps_the_entries_that_it_covers_until_they_are_compacted(place: Place) -> None:
    log = [Write(1, entries(1, 10), HardState(1, 0, 10))]
    with closing(place.open()) as store:
        write_all(store, [*log, Write(1, snapshot=snapshot(8), compact_to=5)])
    storage = reopened(place)[1]
    assert storage[:3] == (6, 10, 1)
    assert storage[5] == snapshot(8)


def test_a_conflicting_snapshot_replaces_the_log_and_advances_the_commit_index(place: Place) -> None:
    log = [Write(1, entries(1, 10), HardState(2, 0, 4))]
    with closing(place.open()) as store:
        write_all(store, [*log, Write(1, snapshot=snapshot(8, term=2))])
    state = HardState(2, 0, 8)
    assert reopened(place)[1] == (9, 8, 2, [], (state, CONF), snapshot(8, term=2))


@pytest.mark.slow
def test_files_stay_small_under_endless_writes(tmp_path: Path) -> None:
    sizes: list[int] = []
    with closing(open_log(tmp_path)) as log:
        log.commit([group(1)])
        for round in range(60):
            first = round * 100 + 1
            last = first + 99
            log.commit([Write(1, entries(first, last, size=400), HardState(1, 0, last), sync=False)])
            log.commit([Write(1, snapshot=snapshot(last, data=bytes(200_000)), compact_to=last - 50)])
            log.maintain()
            sizes.append(sum(file.stat().st_size for file in tmp_path.iterdir()))
    assert max(sizes[30:]) <= max(sizes[:30]) < 8 << 20
    assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 2 << 20


def test_sqlite_wal_file_is_reused_at_its_size_limit_without_being_truncated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite, "WAL_LIMIT_BYTES", 64 << 10)
    wal = tmp_path / "raft.db-wal"
    sizes = []
    with closing(open_log(tmp_path)) as log:
        log.commit([group(1)])
        for index in range(1, 201):
            log.maintain()
            log.commit([Write(1, entries(index, index))])
            sizes.append(wal.stat().st_size)
        assert sizes == sorted(sizes), "it never shrinks"
        assert 64 << 10 <= sizes[50] <= sizes[-1] < 100 << 10
        again = killed(tmp_path, tmp_path / "again")
    assert reopened(again)[1][1] == 200


def test_the_write_ahead_log_shrinks_again_after_a_large_snapshot(tmp_path: Path) -> None:
    with closing(open_log(tmp_path)) as log:
        log.commit([group(1), Write(1, snapshot=snapshot(1, data=bytes(20 << 20)))])
        assert (tmp_path / "raft.db-wal").stat().st_size > 20 << 20
        log.maintain()
        log.commit([Write(1, entries(2, 2))])
        assert (tmp_path / "raft.db-wal").stat().st_size <= 8 << 20


# -- a write that breaks an invariant is refused, and is the last

REFUSED = {
    "a gap after the last entry": Write(1, entries(12, 12, term=3)),
    "an entry that is committed already": Write(1, entries(5, 6, term=3)),
    "a gap among the entries": Write(1, [*entries(11, 11, term=3), *entries(13, 13, term=3)]),
    "a term that falls": Write(1, entries(11, 11, term=1)),
    "a term that falls among the entries": Write(1, [*entries(11, 11, term=3), *entries(12, 12, term=2)]),
    "a hard state of an earlier term": Write(1, hard_state=HardState(2, 2, 5)),
    "a second vote in a term": Write(1, hard_state=HardState(3, 1, 5)),
    "a commit index that falls": Write(1, hard_state=HardState(3, 2, 4)),
    "a commit index beyond the log": Write(1, hard_state=HardState(3, 2, 11)),
    "a committed snapshot of another log": Write(1, snapshot=snapshot(5, term=1)),
    "a snapshot without an index": Write(1, snapshot=snapshot(0)),
    "a compaction that no snapshot covers": Write(1, compact_to=3),
    "a compaction above the snapshot": Write(1, snapshot=snapshot(4, term=2), compact_to=5),
    "a group that was never recorded": Write(3, entries(1, 1)),
    "a group id that is too large": group(2**63),
}
if not COMPILED:  # compiled, such a value cannot be made
    REFUSED["a number that is too large"] = Write(1, hard_state=HardState(2**63, 0, 5))


@pytest.mark.parametrize("refused", REFUSED.values(), ids=REFUSED)
def test_write_that_breaks_a_raft_log_invariant_fails_and_so_do_later_writes_and_loads(
    place: Place, refused: Record
) -> None:
    async def run() -> None:
        log = await start(place, 1, 2)
        await log.write(LOG)
        with pytest.raises(LogError, match=r"ValueError") as first:
            await asyncio.gather(log.write(Write(2, entries(1, 1))), log.write(Write(1, compact_to=0), refused))
        assert first.value.place == log.store.place
        with pytest.raises(LogError, match="stopped at an earlier error"):
            await log.write(Write(2, entries(1, 1)))
        with pytest.raises(LogError, match="stopped at an earlier error"):
            await log.load(1)
        await log.close()

    complete(run())
    found = reopened(place)
    assert found[2] == view(MemoryStorage()), "nothing of the commit is there"
    assert found[1][:2] == (1, 10)


def test_a_store_refuses_calls_after_a_failed_commit_until_it_is_reopened(place: Place) -> None:
    store = place.open()
    write_all(store, [LOG])
    for _ in range(2):
        with pytest.raises(ValueError, match="does not follow"):
            store.commit([Write(1, entries(6, 8, term=3)), Write(1, entries(9, 9, term=2))])
        for call in (partial(store.commit, []), partial(store.load, 1), store.maintain):
            with pytest.raises(RuntimeError, match="stopped at an earlier error; open it again"):
                call()
        store.close()
        store = place.open()
        assert contents(store)[1][:4] == (1, 10, 0, LOG.entries)
    store.close()


def test_the_writer_refuses_writes_after_a_failed_load(place: Place) -> None:
    async def run() -> None:
        log = await start(place, 1)
        await log.write(GroupRecord(1, "group 1", 7, is_destroyed=True))
        with pytest.raises(LogError, match="group 1 was destroyed"):
            await log.load(1)
        with pytest.raises(LogError, match="stopped at an earlier error"):
            await log.write(group(2))
        await log.close()

    complete(run())


class Stuck(MemoryLog):
    """Cannot be closed in order."""

    def close(self) -> None:
        super().close()
        raise OSError(5, "no answer")


def test_a_failed_close_raises_log_error_once() -> None:
    async def run() -> None:
        log = LogWriter(Stuck(cluster="cluster", cluster_id="id", node=1))
        with pytest.raises(LogError, match=r"memory: .*no answer"):
            await log.close()
        await log.close()

    complete(run())


def test_a_write_queued_behind_a_failed_write_fails_and_is_not_stored(place: Place) -> None:
    async def run() -> list[BaseException | None]:
        log = await start(place, 1)
        bad = asyncio.create_task(log.write(Write(1, compact_to=3)))
        await asyncio.sleep(0)
        await asyncio.sleep(0)  # the commit is under way
        behind = asyncio.create_task(log.write(Write(1, entries(1, 1))))
        results = await asyncio.gather(bad, behind, return_exceptions=True)
        await log.close()
        return list(results)

    assert [type(result) for result in complete(run())] == [LogError, LogError]
    assert reopened(place) == {1: view(MemoryStorage())}
