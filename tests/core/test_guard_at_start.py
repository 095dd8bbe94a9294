"""`Config.guard_loop` at a start: what proves a mistake is refused, and every documented restart is not."""

import pytest
from harness import Host, config_of, elect, log_of, storage_of

from pyraft import (
    Config,
    ConfigError,
    MemoryStorage,
    MisuseError,
    RawNode,
    Ready,
    SnapshotUnavailableError,
    StorageError,
)
from pyraft.io import SqliteStorage
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata
from rafttest.record import Player, RecordingNode, read_segment

MEMBERS = ConfState((1, 2, 3))


def start(storage, **knobs):
    return RawNode(config_of(1, storage, **knobs))


def refusal(error, storage, **knobs):
    """Return the text with which the start is refused. Without the guard, the node must start."""
    start(storage, guard_loop=False, **knobs)
    with pytest.raises(error) as refused:
        start(storage, **knobs)
    return str(refused.value)


def test_the_guard_is_on_by_default_and_off_in_the_reference_defaults():
    assert Config(id=1, storage=MemoryStorage()).guard_loop
    assert not Config.reference_defaults(id=1, storage=MemoryStorage()).guard_loop


# -- the hard state


def without_hard_state(terms, snapshot=(0, 0), covered=0):
    storage = storage_of(MEMBERS, terms, snapshot=snapshot)
    storage.set_hard_state(HardState())
    if covered:
        storage.create_snapshot(covered, MEMBERS, b"")
    return storage


@pytest.mark.parametrize(
    "storage",
    [without_hard_state((2,)), without_hard_state((1, 7), (1, 4)), without_hard_state((1, 2), covered=2)],
    ids=["one entry", "after a snapshot", "kept below a snapshot"],
)
def test_entries_of_an_elected_leader_without_a_hard_state_are_refused(storage):
    assert "no hard state" in refusal(StorageError, storage)


@pytest.mark.parametrize(
    ("storage", "term"),
    [(without_hard_state((1, 1)), 1), (without_hard_state((), (1, 4)), 1), (without_hard_state((), (5, 4)), 5)],
    ids=["entries of term 1", "a snapshot of term 1", "a later snapshot"],
)
def test_a_node_without_a_hard_state_starts_in_its_last_term_and_so_leads_only_a_later_one(storage, term):
    node = Host(config_of(1, storage))
    first = node.take()
    assert (first.hard_state.term, first.must_sync) == (term, True)
    elect(node)
    assert node.term == term + 1


def test_without_the_guard_a_snapshot_of_term_1_leaves_the_term_at_0():
    assert start(without_hard_state((), (1, 4)), guard_loop=False).basic_status().term == 0


# -- the members


@pytest.mark.parametrize(
    ("storage", "knobs"),
    [
        pytest.param(storage_of(ConfState(), snapshot=(2, 7)), {}, id="a snapshot without members"),
        pytest.param(storage_of(ConfState(), snapshot=(2, 7)), {"conf_state": ConfState()}, id="and none given"),
        pytest.param(
            storage_of(MEMBERS, (2,), snapshot=(2, 7)), {"applied": 8, "conf_state": ConfState()}, id="none given"
        ),
        pytest.param(storage_of(ConfState(), (2, 2)), {}, id="a log that does not begin with them"),
    ],
)
def test_a_node_that_can_never_learn_the_members_is_refused(storage, knobs):
    assert "no members" in refusal(ConfigError, storage, **knobs)
    assert start(storage, **(knobs | {"conf_state": MEMBERS})).status().config.conf_state() == MEMBERS


def test_a_node_starts_without_members_if_it_is_empty_or_its_log_begins_with_them():
    storage = MemoryStorage()
    assert not start(storage).status().is_member
    storage.append([Entry(EntryType.EntryConfChange, 1, 1)])
    assert not start(storage).status().is_member


@pytest.mark.parametrize("applied", [0, 4])
@pytest.mark.parametrize(
    "given",
    [ConfState((1, 2)), ConfState((1, 2, 3, 4)), ConfState((1, 2), (3,)), ConfState((1, 2, 3), (), (1, 2, 3))],
    ids=["fewer", "more", "a learner", "joint"],
)
def test_members_that_differ_from_those_of_the_snapshot_at_the_start_are_refused(given, applied):
    storage = storage_of(MEMBERS, (1,), snapshot=(1, 4))
    assert "differs from the members" in refusal(ConfigError, storage, conf_state=given, applied=applied)


@pytest.mark.parametrize(
    ("snapshot", "applied", "given"),
    [((1, 4), 4, ConfState((3, 2, 1))), ((1, 4), 5, ConfState((2, 3))), ((0, 0), 0, ConfState((2, 3)))],
    ids=["another order", "a later index", "no snapshot"],
)
def test_members_that_no_snapshot_contradicts_are_used(snapshot, applied, given):
    node = start(storage_of(MEMBERS, (1,), snapshot=snapshot), conf_state=given, applied=applied)
    assert node.applied_state()[1].equivalent(given)


# -- an unavailable snapshot


class Busy:
    """A storage that is making its next snapshot."""

    def __init__(self, memory):
        self.memory = memory

    def __getattr__(self, name):
        return getattr(self.memory, name)

    def snapshot(self):
        raise SnapshotUnavailableError


@pytest.mark.parametrize(("stored", "compacted"), [(MEMBERS, 0), (MEMBERS, 1), (ConfState(), 1)])
def test_a_start_from_an_unavailable_snapshot_needs_its_index(stored, compacted):
    memory = storage_of(ConfState(), (1, 1, 1, 1), commit=4)
    memory.create_snapshot(3, stored, b"three")
    if compacted:
        memory.compact(compacted)
    assert "Config.applied" in refusal(ConfigError, Busy(memory), conf_state=MEMBERS)
    assert [entry.index for entry in start(Busy(memory), conf_state=MEMBERS, applied=3).ready().committed_entries] == [
        4
    ]


def test_an_unavailable_snapshot_is_no_obstacle_if_it_can_cover_no_entry():
    assert start(Busy(storage_of(MEMBERS, snapshot=(1, 4)))).basic_status().applied == 4
    founded = MemoryStorage()
    founded.append([Entry(EntryType.EntryConfChange, 1, 1)])
    assert start(Busy(founded)).basic_status().applied == 0


# -- an unread snapshot


@pytest.fixture
def reopened(tmp_path):
    """A storage that was opened with a snapshot at 4, and one committed entry after it."""
    with SqliteStorage(tmp_path / "log.db", create=True) as storage:
        snapshot = Snapshot(b"state", SnapshotMetadata(MEMBERS, 4, 1))
        storage.save(Ready(hard_state=HardState(1, 0, 5), entries=log_of([1], 5), snapshot=snapshot, must_sync=True))
    with SqliteStorage(tmp_path / "log.db") as storage:
        yield storage


@pytest.mark.parametrize("asynchronous", [False, True])
def test_ready_is_refused_until_the_stored_snapshot_is_read(reopened, asynchronous):
    node = start(reopened, async_storage_writes=asynchronous)
    before = node.export_state()
    for _ in range(2):
        with pytest.raises(MisuseError, match=r"storage\.snapshot\(\).*Config\.applied"):
            node.ready()
    assert node.export_state() == before
    assert reopened.snapshot().data == b"state"
    assert node.ready().committed_entries == log_of([1], 5)


@pytest.mark.parametrize("knobs", [{"applied": 4}, {"guard_loop": False}], ids=str)
def test_an_unread_snapshot_is_no_obstacle_with_an_applied_index_or_without_the_guard(reopened, knobs):
    assert start(reopened, **knobs).ready().committed_entries == log_of([1], 5)


def test_a_recording_node_refuses_an_unread_snapshot_too_and_its_recording_replays(reopened, tmp_path):
    node = RecordingNode(config_of(1, reopened), tmp_path / "recording")
    with pytest.raises(MisuseError, match="snapshot"):
        node.ready()
    node.storage.snapshot()
    node.ready()
    node.advance()
    node.close()
    (path,) = (tmp_path / "recording").glob("*.rec")
    player = Player(read_segment(path))
    assert player.play() is None
    assert player.node.basic_status().applied == 5
