"""`GroupLog`: terms, votes and entries are written at once, while a commit index may be deferred."""

from __future__ import annotations

import asyncio

import pytest
from virtual_cluster import Cluster, simulate
from virtual_time import run

from pyraft import Config, Duties, LogWrite, MemoryStorage, RawNode, ReadyLoop
from pyraft.disk.interface import Record, Write
from pyraft.host.base.scheduler import Scheduler
from pyraft.host.errors import LogError
from pyraft.host.log.writer import Done
from pyraft.host.replica.group_log import COMMIT_TICKS, GroupLog
from raftpb import Entry, EntryType, HardState


def wanted(entries, hard_state):
    """Return a write as the loop makes one, for a node that nothing else happens to."""
    storage = MemoryStorage()
    driven = ReadyLoop().add(RawNode(Config(id=1, storage=storage)), storage, Duties())
    return LogWrite(driven, None, entries, hard_state, True, [])


class Log:
    """Remembers what it is given, and finishes it when asked."""

    def __init__(self) -> None:
        self.given: list[tuple[Write, Done]] = []

    def submit(self, records: tuple[Record, ...], done: Done) -> None:
        (record,) = records
        assert isinstance(record, Write)
        self.given.append((record, done))

    async def write(self, record: Record) -> None:
        assert isinstance(record, Write)
        self.given.append((record, lambda _: None))


class Group:
    """The log of one group that holds `HardState(3, 1, 7)`."""

    def __init__(self) -> None:
        self.log = Log()
        self.failures: list[BaseException] = []
        self.group_log = GroupLog(5, self.log, Scheduler(self.failures.append), HardState(3, 1, 7))

    def persist(self, state: HardState | None, *entries: Entry) -> LogWrite:
        write = wanted(list(entries), state)
        self.group_log.persist(write)
        return write

    def states(self) -> list[HardState | None]:
        return [write.hard_state for write, _ in self.log.given]


ENTRY = Entry(EntryType.EntryNormal, 3, 8, b"x")


@pytest.mark.parametrize(
    ("state", "entries", "is_written"),
    [
        pytest.param(HardState(4, 1, 7), (), True, id="a term"),
        pytest.param(HardState(3, 2, 7), (), True, id="a vote"),
        pytest.param(None, (ENTRY,), True, id="an entry"),
        pytest.param(HardState(3, 1, 8), (), False, id="a commit index"),
        pytest.param(None, (), False, id="nothing"),
    ],
)
def test_term_vote_and_entries_are_synced_at_once_but_a_commit_index_alone_is_not(
    state: HardState | None, entries: tuple[Entry, ...], is_written: bool
) -> None:
    async def scenario() -> None:
        group = Group()
        write = group.persist(state, *entries)
        assert (len(group.log.given), write.is_finished) == ((1, False) if is_written else (0, True))
        if is_written:
            record, done = group.log.given[0]
            assert record.sync
            done(None)
            assert write.is_finished

    run(scenario())


def test_a_commit_index_is_stored_with_the_next_write_or_after_commit_ticks() -> None:
    async def scenario() -> None:
        group = Group()
        group.persist(HardState(3, 1, 8))
        group.persist(None, ENTRY)
        assert group.states() == [HardState(3, 1, 8)]
        group.persist(HardState(3, 1, 9))
        group.group_log.on_ticks(COMMIT_TICKS - 1)
        assert len(group.log.given) == 1
        group.group_log.on_ticks(1)
        assert group.states()[1:] == [HardState(3, 1, 9)]
        assert not group.log.given[1][0].sync

    run(scenario())


def test_a_membership_change_does_not_lower_the_stored_commit_index() -> None:
    async def scenario() -> None:
        group = Group()
        ended: list[object] = []
        group.persist(HardState(4, 2, 20), ENTRY)
        group.group_log.write_change(15, ended.append)
        assert group.states()[1] == HardState(4, 2, 20)
        assert group.group_log.changes_under_way == 1
        group.log.given[1][1](None)
        assert (group.group_log.changes_under_way, ended) == (0, [None])

    run(scenario())


def test_failed_log_write_is_reported_to_its_group_and_never_counts_as_persisted() -> None:
    async def scenario() -> None:
        group = Group()
        write = group.persist(None, ENTRY)
        error = LogError("disk", "broken")
        group.log.given[0][1](error)
        assert group.failures == [error]
        assert not write.is_finished

    run(scenario())


def test_leader_that_crashes_after_demoting_the_only_other_voter_is_elected_again() -> None:
    """A leader demotes the only other voter to a learner, and then its disk hangs. It accepts more proposals, crashes,
    and restarts with both nodes as voters again. Had it sent its unsaved entries, the other node would have the longer
    log and refuse to vote for it. That node is a learner in its own view, so nobody could be elected. The leader must
    therefore hold those entries back, and the group must serve again after the restart.
    """

    async def scenario() -> None:
        cluster = await Cluster.open(2)
        leader = await cluster.leader()
        (other,) = (id for id in cluster.nodes if id != leader.id)
        await leader.group.propose(b"before")

        def hang_once_demoted(members):
            leader.disk.is_stuck = other in members.learners

        leader.events.members_changed = hang_once_demoted
        changing = cluster.watch(leader.group.change(learners={other: ""}))
        await cluster.until(lambda: leader.disk.is_stuck)
        lost = [cluster.watch(leader.group.propose(b"%d" % number)) for number in range(5)]
        await asyncio.sleep(0.3)
        assert cluster.disks[other].stored.last_index() <= leader.disk.stored.last_index()
        await cluster.crash(leader.id)
        leader.disk.is_stuck = False
        await cluster.start(leader.id)
        assert await (await cluster.leader()).group.propose(b"after")
        for task in (changing, *lost):
            task.cancel()
        await cluster.end()

    simulate(scenario())
