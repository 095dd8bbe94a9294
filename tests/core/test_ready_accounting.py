"""Each piece of work causes a Ready, and `advance` acknowledges it exactly once."""

import pytest
from harness import (
    append,
    beat_back,
    change,
    follow,
    heartbeat,
    host,
    leader,
    log_of,
    snapshot_message,
    vote_for,
    voted,
)

from pyraft import MisuseError, Ready, Role, SoftState
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata, encode_conf_change_v2


def snapshot_at(index):
    return Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), index, 1))


def test_a_new_term_leader_or_role_alone_causes_a_ready():
    node = host()
    node.raw.step(voted(2, reject=True))
    assert node.raw.has_ready()
    assert node.take() == Ready(hard_state=HardState(2, 0, 0), must_sync=True)
    node.step(heartbeat(2))
    node.raw.forget_leader()
    assert node.raw.has_ready()
    assert node.take() == Ready(SoftState(0, Role.StateFollower))
    node.raw.campaign()
    node.settle()
    for voter in (2, 3):
        node.raw.step(voted(2, reject=True, from_=voter, pre=True))
    assert node.raw.has_ready()
    assert node.take() == Ready(SoftState(0, Role.StateFollower))


def test_a_commit_causes_a_ready_while_applying_is_at_its_limit():
    node = leader(voters=(1,), async_storage_writes=True, max_committed_size_per_ready=1)
    for index in (2, 3):
        node.raw.propose(b"x")
        node.begin()
        while node.append_work:
            node.append()
        assert node.raw.has_ready()
        assert node.begin().hard_state == HardState(1, 1, index)
    assert len(node.apply_work) == 1


def test_a_ready_without_messages_gets_none_of_the_later_ones():
    node = host().raw
    ready = node.ready()
    node.step(heartbeat(1))
    assert ready == Ready()


def test_a_ready_has_the_answer_to_a_peer_and_keeps_back_the_nodes_own_vote():
    node = host(voters=(1,), pre_vote=False)
    node.raw.campaign()
    node.raw.step(vote_for(1, (0, 0)))
    assert node.take().messages == [voted(1, reject=True, from_=1, to=2)]
    assert node.role is Role.StateLeader


@pytest.mark.parametrize("index", [1, 2])
def test_advance_marks_entries_and_snapshots_as_durable_and_leaves_nothing_to_acknowledge(index):
    appended, restored, elected = host(), host(), leader([1] * (index - 1), voters=(1,))
    appended.step(append(2, entries=log_of([1] * index), commit=index))
    restored.step(snapshot_message(2, snapshot_at(index)))
    for node in (appended, restored, elected):
        state = node.raw.export_state()
        log, due = state.log, state.builder
        assert (log.applied, log.handed_out, log.unstable.entries, log.unstable.snapshot) == (index, (), [], None)
        assert (due.self_messages, due.appended_index, due.snapshot_index, due.applied_index) == ([], 0, 0, 0)


def test_a_snapshot_attached_to_a_heartbeat_is_ignored():
    m = heartbeat(2)
    m.snapshot = snapshot_at(1)
    assert host([2], commit=1).step(m) == [beat_back(2, from_=1, to=2)]


def test_applying_only_one_of_two_membership_changes_is_refused():
    node = host()
    data = encode_conf_change_v2(change("l4"))
    node.raw.step(append(1, entries=[Entry(EntryType.EntryConfChangeV2, 1, at, data) for at in (1, 2)], commit=2))
    node.storage.append(node.raw.ready().entries)
    node.raw.apply_conf_change(change("l4"))
    with pytest.raises(MisuseError, match="up to entry 2"):
        node.raw.advance()


def test_status_shows_an_active_quorum_and_no_uncommitted_bytes_once_a_follower_answers():
    node = leader()
    node.raw.propose(b"abc")
    before = node.raw.status()
    follow(node, 2)
    seen = [(one.quorum_recently_active, one.uncommitted_size) for one in (before, node.raw.status())]
    assert seen == [(False, 3), (True, 0)]


def test_status_counts_voters_and_learners_as_members():
    assert [host(id=id, learners=(4,)).raw.status().is_member for id in (1, 4, 5)] == [True, True, False]
