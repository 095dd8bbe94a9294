"""What only the interpreted build takes: numbers or names for types, tuples for lists, a subclass of MemoryStorage."""

import json
from fractions import Fraction
from unittest.mock import Mock

import pytest
from harness import Host, config_of, elect, of_type, rejected
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from random_cluster import SETTINGS, RandomCluster, random_moves

from pyraft import COMPILED, NO_LIMIT, Config, MemoryStorage, RawNode, Ready, StorageError
from pyraft.io import SqliteStorage
from raftpb import ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot, SnapshotMetadata

pytestmark = pytest.mark.skipif(COMPILED, reason="compiled classes refuse these values")


def through_json(entry):
    *numbers, data = json.loads(json.dumps([entry.type, entry.term, entry.index, entry.data.hex()]))
    return Entry(*numbers, bytes.fromhex(data))


def readies_with_restarts(setting, seed, load):
    """Play a random history in which the nodes restart in turn, each from entries that `load` has made anew."""
    cluster = RandomCluster(setting, seed)
    for turn, member in enumerate(cluster.members[:3]):
        cluster.play(random_moves(seed + turn, 25))
        cluster.play([("lead", turn, 11), *[("propose", turn, 1)] * 3, *[("work", turn, 0)] * 3])  # an uncommitted tail
        log = member.storage
        if log.first_index() <= log.last_index():
            log.append([load(entry) for entry in log.entries(log.first_index(), log.last_index() + 1, NO_LIMIT)])
        cluster.play([("crash", turn, 1), ("settle", turn, 11)])
    return [repr(said) for said in cluster.said if isinstance(said, Ready)]


@settings(phases=[Phase.generate])  # A smaller seed is no simpler history.
@given(st.sampled_from(list(SETTINGS)), st.integers(0, 10**6))
def test_restarting_from_entries_round_tripped_through_json_yields_identical_ready_output(setting, seed):
    clean = readies_with_restarts(setting, seed, lambda entry: entry)
    assert readies_with_restarts(setting, seed, through_json) == clean


@pytest.mark.parametrize("member", EntryType)
def test_entry_converts_an_int_type_to_entry_type(member):
    assert Entry(int(member)).type is member


@pytest.mark.parametrize("value", [-1, 3, "0", "EntryNormal", None, []])
def test_entry_constructor_stores_an_unrecognized_type_value_unchanged(value):
    assert Entry(value).type is value


def log_with_assigned_types(*types):
    """Return a log with a snapshot at 1, and then an uncommitted entry of each type."""
    log = MemoryStorage()
    log.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState([1, 2, 3]), 1, 1)))
    log.set_hard_state(HardState(2, 1, 1))
    for index, entry_type in enumerate(types, 2):
        entry = Entry(term=2, index=index)
        entry.type = entry_type
        log.append([entry])
    return log


@pytest.mark.parametrize(("types", "commit"), [((0, 0, 0), 1), ((0, 1, 0, 2, 0), 3)])
def test_entries_whose_types_are_numbers_are_understood_at_startup(types, commit):
    assert RawNode(Config(id=1, storage=log_with_assigned_types(*types))).basic_status().commit == commit


@pytest.mark.parametrize("types", [("EntryNormal",) * 3, (None, 1, 7, b"0"), (0, 0, 3)], ids=str)
def test_an_uncommitted_entry_of_unknown_type_refuses_the_start_and_is_never_taken_for_a_change(types):
    with pytest.raises(StorageError, match=r"has an unknown type.*EntryType"):
        RawNode(Config(id=1, storage=log_with_assigned_types(*types)))
    assert RawNode(Config(id=1, storage=log_with_assigned_types(*types), guard_loop=False)).basic_status().commit == 1


def test_a_committed_log_of_unknown_types_refuses_the_start():
    log = log_with_assigned_types("EntryNormal", "EntryNormal")
    log.set_hard_state(HardState(2, 1, 3))
    with pytest.raises(StorageError, match="entry 2 has an unknown type, 'EntryNormal'"):
        RawNode(Config(id=1, storage=log))


def test_startup_does_not_mistake_applied_entries_of_int_type_0_for_conf_changes():
    node = RawNode(Config(id=1, storage=log_with_assigned_types(0, 0), applied=3))
    assert node.basic_status().applied == 3


def test_a_stored_hard_state_with_a_str_term_raises_storage_error():
    log = MemoryStorage()
    log.set_hard_state(HardState("2"))
    with pytest.raises(StorageError, match="holds a value of type str; expected int"):
        RawNode(Config(id=1, storage=log))


def test_a_follower_can_append_after_a_tuple_of_entries_replaced_its_log():
    node = RawNode(Config(id=1, storage=log_with_assigned_types(EntryType.EntryNormal)))
    first, second = Entry(term=3, index=2), Entry(term=3, index=3)
    node.step(Message(MessageType.MsgApp, 1, 2, 3, log_term=1, index=1, entries=(first,)))
    node.step(Message(MessageType.MsgApp, 1, 2, 3, log_term=3, index=2, entries=(second,)))
    assert node.ready().entries == [first, second]


@pytest.mark.parametrize("fields", [{"term": 1.0}, {"term": Fraction(1)}], ids=str)
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_sqlite_save_raises_type_error_and_writes_nothing_for_a_mistyped_entry_field(fields, has_snapshot, tmp_path):
    first, second = Entry(term=1, index=1), Entry(term=1, index=2)
    snapshot = Snapshot(b"", SnapshotMetadata(ConfState([1]), 1, 1)) if has_snapshot else None
    wrong = Entry(**{"term": 1, "index": 3, **fields})
    with SqliteStorage(tmp_path / "log.db", create=True) as log:
        log.save(Ready(entries=[first]))
        with pytest.raises(TypeError, match=f"the {next(iter(fields))} of entry 3"):
            log.save(Ready(hard_state=HardState(5), entries=[second, wrong], snapshot=snapshot))
        assert log.last_index() == 1
        log.save(Ready(entries=[second]))
    with SqliteStorage(tmp_path / "log.db") as log:
        assert log.entries(1, log.last_index() + 1, NO_LIMIT) == [first, second]
        assert log.initial_state()[0].is_empty()


def test_a_leader_calls_the_methods_that_a_subclass_of_memory_storage_overrides():
    class DataElsewhere(MemoryStorage):
        def snapshot(self):
            return Snapshot(b"from elsewhere", super().snapshot().metadata)

    storage = DataElsewhere()
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState([1, 2, 3]), 4, 1)))
    storage.term = Mock(wraps=storage.term)
    node = Host(config_of(1, storage))
    elect(node)
    (sent,) = of_type(node.step(rejected(4, node.term)), MessageType.MsgSnap)
    assert sent.snapshot.data == b"from elsewhere"
    assert storage.term.called
