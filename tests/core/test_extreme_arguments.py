"""A node accepts the smallest and the largest value of each range, in calls and in messages."""

import pytest
from harness import (
    Host,
    acked,
    append,
    beat_back,
    config_of,
    hand_out,
    heartbeat,
    host,
    leader,
    log_of,
    only,
    snapshot_message,
)

from pyraft import (
    COMPILED,
    NO_LIMIT,
    InvalidMessageError,
    MemoryStorage,
    Peer,
    ProgressState,
    ProposalDroppedError,
    RawNode,
    SnapshotStatus,
    TransferRefusal,
)
from raftpb import ConfChange, ConfChangeType, ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata

LAST_ID = 2**63 - 1
LAST_INDEX = 2**62 - 1


@pytest.mark.parametrize("id", [1, LAST_ID])
def test_reports_and_transfers_act_on_the_lowest_and_the_highest_id(id):
    node = leader(id=2, voters=(2, id), snapshot=(1, 5))
    node.step(Message(MessageType.MsgAppResp, 2, id, node.term, index=5, reject=True))
    assert node.progress(id).state is ProgressState.StateSnapshot
    node.raw.report_snapshot(id, SnapshotStatus.SnapshotFinish)
    assert node.progress(id).state is ProgressState.StateProbe
    node.step(acked(6, node.term, from_=id, to=2))
    assert node.progress(id).state is ProgressState.StateReplicate
    node.raw.report_unreachable(id)
    assert node.progress(id).state is ProgressState.StateProbe
    assert node.raw.transfer_leader(id) is None
    assert node.raw.status().lead_transferee == id


def test_an_impossible_transfer_target_is_unknown_even_without_a_leader():
    assert {host().raw.transfer_leader(id) for id in (-1, 0, LAST_ID + 1)} == {TransferRefusal.UNKNOWN}


def test_the_highest_id_can_be_bootstrapped_and_removed():
    node = Host(config_of(1, MemoryStorage()))
    node.raw.bootstrap([Peer(1), Peer(LAST_ID)])
    assert node.raw.status().config.conf_state() == ConfState((1, LAST_ID))
    removal = ConfChange(ConfChangeType.ConfChangeRemoveNode, LAST_ID)
    hand_out(node, removal.as_v2())
    assert node.raw.apply_conf_change(removal) == ConfState((1,))


def test_max_entry_size_can_be_assigned_any_positive_63_bit_number():
    node = leader(max_entry_size=0).raw
    assert node.max_entry_size == NO_LIMIT
    for size in (2**63 - 1, 1):
        node.max_entry_size = size
        assert node.max_entry_size == size
    for size in (-1, 0, 2**63):
        with pytest.raises(ValueError, match="max_entry_size"):
            node.max_entry_size = size
    with pytest.raises(TypeError):
        node.max_entry_size = 2.0
    node.propose(b"x")
    with pytest.raises(ProposalDroppedError):
        node.propose(b"xx")


@pytest.mark.parametrize("size", [1, 256])
def test_a_context_of_1_to_256_bytes_is_forwarded_answered_and_echoed(size):
    context, leading, follower = bytes(size), leader(voters=(1,), learners=(2,)), host(id=2)
    assert follower.step(heartbeat(1, context=context, to=2, from_=1)) == [beat_back(1, context)]
    follower.raw.read_index(context)
    assert only(leading.step(*follower.settle())).entries == [Entry(data=context)]


def test_a_log_can_reach_the_highest_index_by_an_append_or_a_snapshot():
    node = host(snapshot=(1, LAST_INDEX - 1))
    answer = [acked(LAST_INDEX, 1, from_=1, to=2)]
    assert node.step(append(1, (1, LAST_INDEX - 1), log_of([1], LAST_INDEX), LAST_INDEX)) == answer
    snapshot = Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), LAST_INDEX, 1))
    assert host().step(snapshot_message(1, snapshot)) == answer


def test_a_message_can_raise_the_term_by_at_most_2_to_the_32():
    node = host(term=5)
    with pytest.raises(InvalidMessageError):
        node.step(heartbeat(6 + 2**32))
    node.step(heartbeat(5 + 2**32))
    assert node.term == 5 + 2**32


def test_a_leader_ignores_the_confirmation_of_read_number_zero():
    node = leader()
    node.step(beat_back(1, bytes(8)))
    assert node.read_states == []


def test_a_follower_ignores_answers_that_a_leader_would_refuse():
    assert host(term=1).step(acked(9, 1), beat_back(1, b"odd")) == []


def test_bootstrap_takes_its_peers_from_an_iterator():
    node = RawNode(config_of(1, MemoryStorage()))
    node.bootstrap(map(Peer, (1, 2)))
    assert node.status().config.conf_state() == ConfState((1, 2))


@pytest.mark.parametrize("id", [1.0] if COMPILED else [1.0, True])  # Compiled code takes a bool for an int.
def test_a_value_that_only_equals_an_integer_is_no_id(id):
    node = RawNode(config_of(1, MemoryStorage()))
    with pytest.raises(TypeError):
        node.bootstrap([Peer(id)])
    with pytest.raises(TypeError):
        node.apply_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, id))


@pytest.mark.parametrize(("index", "term"), [(0, 1), (1, 0)])
def test_even_a_node_with_an_empty_log_refuses_a_snapshot_at_index_or_term_zero(index, term):
    node = host()
    with pytest.raises(InvalidMessageError):
        node.step(snapshot_message(1, Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), index, term))))
    assert not node.raw.status().foreign_log_suspected


def test_a_snapshot_older_than_the_first_known_term_is_answered_with_the_commit_index():
    old = Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 4, 1))
    assert host(snapshot=(1, 5)).step(snapshot_message(1, old)) == [acked(5, 1, from_=1, to=2)]
