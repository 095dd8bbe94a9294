"""Linearizable reads: confirmed by a quorum or a lease, forwarded by a follower, postponed or aborted."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
from harness import (
    Cluster,
    Host,
    acked,
    beat_back,
    change,
    elect,
    follow,
    heartbeat,
    host,
    leader,
    of_type,
    only,
)
from hypothesis import given
from hypothesis import strategies as st

from pyraft import AbortedRead, ReadDroppedError, ReadDropReason, ReadOnlyOption, ReadState, Role
from raftpb.codec import encode_conf_change_v2
from raftpb.enums import (
    ENTRY_CONF_CHANGE_V2,
    MSG_APP,
    MSG_HEARTBEAT,
    MSG_READ_INDEX,
    MSG_READ_INDEX_RESP,
    ConfChangeTransition,
)
from raftpb.message import ConfState, Entry, Message

LEASE_BASED = ReadOnlyOption.ReadOnlyLeaseBased
ROLE_CHANGED = ReadDropReason.ROLE_CHANGED


def position(number: int) -> bytes:
    return number.to_bytes(8, "little")


def ready_leader(**knobs: Any) -> Host:
    """A leader that has committed an entry of its term."""
    node = leader(**knobs)
    follow(node, *[id for id in (2, 3) if id in node.raw.status().config.voter_ids()])
    return node


def asked(context: bytes = b"r", from_: int = 2, to: int = 1) -> Message:
    """A read that a follower passes on."""
    return Message(MSG_READ_INDEX, to, from_, entries=[Entry(data=context)])


def contexts(messages: Sequence[Message]) -> list[tuple[int, bytes]]:
    return [(m.to, m.context) for m in of_type(messages, MSG_HEARTBEAT)]


# On the leader, by a quorum


def test_a_read_is_answered_when_a_quorum_has_confirmed_the_leadership() -> None:
    node = ready_leader(learners=(4,))
    node.raw.read_index(b"r")
    assert contexts(node.settle()) == [(2, position(1)), (3, position(1)), (4, position(1))]
    assert node.read_states == []
    assert node.raw.basic_status().pending_reads == 1
    node.step(beat_back(1, position(1)))
    assert node.read_states == [ReadState(1, b"r")]
    assert node.raw.basic_status().pending_reads == 0


def test_read_index_is_the_commit_index_at_the_time_of_the_request() -> None:
    node = ready_leader()
    node.raw.read_index(b"r")
    node.raw.propose(b"x")
    node.settle()
    node.step(acked(2, 1))
    assert node.commit == 2
    node.step(beat_back(1, position(1)))
    assert node.read_states == [ReadState(1, b"r")]


def test_read_index_includes_committed_but_unapplied_entries() -> None:
    node = ready_leader()
    node.raw.propose(b"x")
    node.settle()
    node.raw.step(acked(2, 1))
    assert (node.commit, node.raw.basic_status().applied) == (2, 1)
    node.raw.read_index(b"r")
    node.step(beat_back(1, position(1)))
    assert node.read_states == [ReadState(2, b"r")]


def test_a_heartbeat_quorum_for_one_read_also_releases_all_earlier_reads() -> None:
    """A leader numbers its pending reads, and each heartbeat carries the latest number. Confirming one number confirms
    all earlier reads, so a lost heartbeat need not be repeated.
    """
    node = ready_leader()
    for context in (b"a", b"b", b"c"):
        node.raw.read_index(context)
        node.settle()
    node.step(beat_back(1, position(2)))
    assert [state.context for state in node.read_states] == [b"a", b"b"]
    node.step(beat_back(1, position(1)), beat_back(1, position(2)))
    assert node.raw.basic_status().pending_reads == 1
    node.step(beat_back(1, position(3), from_=3))
    assert [state.context for state in node.read_states] == [b"a", b"b", b"c"]


def test_read_with_a_repeated_context_needs_its_own_confirmation() -> None:
    """Two `read_index` calls with the same context are separate reads, as in etcd raft since 3.7. A late heartbeat
    response for the first must not confirm the second.
    """
    node = ready_leader()
    node.raw.read_index(b"r")
    node.settle()
    node.step(beat_back(1, position(1)))
    node.raw.propose(b"x")
    node.settle()
    node.step(acked(2, 1))
    node.raw.read_index(b"r")
    node.settle()
    node.step(beat_back(1, position(1), from_=3))
    assert node.read_states == [ReadState(1, b"r")]
    node.step(beat_back(1, position(2), from_=3))
    assert node.read_states == [ReadState(1, b"r"), ReadState(2, b"r")]


def test_read_needs_confirmation_by_three_of_five_voters() -> None:
    node = leader(voters=(1, 2, 3, 4, 5))
    follow(node, 2, 3)
    node.raw.read_index(b"r")
    node.settle()
    node.step(beat_back(1, position(1)), beat_back(1, position(1)))
    assert node.read_states == []
    node.step(beat_back(1, position(1), from_=5))
    assert len(node.read_states) == 1


def test_heartbeat_responses_from_learners_do_not_count_toward_the_read_quorum() -> None:
    node = leader(voters=(1, 2, 3), learners=(4, 5))
    follow(node, 2)
    node.raw.read_index(b"r")
    node.settle()
    node.step(beat_back(1, position(1), from_=4), beat_back(1, position(1), from_=5))
    assert node.read_states == []


def test_read_in_a_joint_configuration_needs_a_heartbeat_quorum_of_both_halves() -> None:
    node = leader(conf_state=ConfState((1, 2, 3), (), (1, 4, 5)))
    follow(node, 2, 4)
    node.raw.read_index(b"r")
    node.settle()
    node.step(beat_back(1, position(1), from_=2), beat_back(1, position(1), from_=3))
    assert node.read_states == []
    node.step(beat_back(1, position(1), from_=5))
    assert len(node.read_states) == 1


def test_heartbeats_carry_the_latest_read_number_while_reads_wait() -> None:
    """A leader numbers its pending reads, and repeats the latest number in each periodic heartbeat. A read is therefore
    still confirmed if its first heartbeat is lost.
    """
    node = ready_leader()
    assert contexts(node.tick()) == [(2, b""), (3, b"")]
    node.raw.read_index(b"a")
    node.raw.read_index(b"b")
    node.settle()
    assert contexts(node.tick()) == [(2, position(2)), (3, position(2))]
    node.step(beat_back(1, position(2)))
    assert len(node.read_states) == 2
    assert contexts(node.tick()) == [(2, b""), (3, b"")]


def test_heartbeat_responses_without_a_context_confirm_no_read() -> None:
    node = ready_leader()
    node.raw.read_index(b"r")
    node.settle()
    node.step(beat_back(1), beat_back(1, from_=3))
    assert node.read_states == []


def test_heartbeat_response_triggers_msg_app_before_msg_read_index_resp() -> None:
    node = ready_leader()
    node.raw.propose(b"x")
    node.settle()
    node.step(asked())
    sent = node.step(beat_back(1, position(1)))
    assert [(m.type, m.to) for m in sent] == [(MSG_APP, 2), (MSG_READ_INDEX_RESP, 2)]


@given(data=st.data())
def test_reads_are_answered_once_in_order_and_never_early(data: st.DataObject) -> None:
    node = ready_leader()
    reads = 0
    confirmed = {2: 0, 3: 0}
    for _ in range(data.draw(st.integers(1, 15))):
        if data.draw(st.booleans()):
            reads += 1
            node.raw.read_index(b"%d" % reads)
            node.settle()
        elif reads:
            from_ = data.draw(st.sampled_from([2, 3]))
            number = data.draw(st.integers(0, reads))
            confirmed[from_] = max(confirmed[from_], number)
            node.step(beat_back(1, position(number), from_=from_))
        # A read is answered once two of three voters, the leader and either follower, have confirmed its number.
        assert [state.context for state in node.read_states] == [
            b"%d" % number for number in range(1, max(confirmed.values()) + 1)
        ]


# Before the first commit of the term


def test_reads_wait_for_the_first_commit_of_the_term() -> None:
    """A new leader must delay reads until it commits an entry of its own term, because only then does it know the true
    commit index.
    """
    node = leader((1, 1), commit=1, lazy_appends=False)
    node.raw.read_index(b"a")
    node.step(asked(b"b", 3))
    assert contexts(node.tick()) == [(2, b""), (3, b"")]
    assert node.raw.basic_status().pending_reads == 2
    assert not node.raw.basic_status().committed_in_term
    sent = node.step(acked(3, 2))
    assert contexts(sent) == [(2, position(1)), (3, position(1)), (2, position(2)), (3, position(2))]
    assert sent.index(of_type(sent, MSG_APP)[0]) > sent.index(of_type(sent, MSG_HEARTBEAT)[-1])
    sent = node.step(beat_back(2, position(2)))
    assert node.read_states == [ReadState(3, b"a")]
    answer = only(of_type(sent, MSG_READ_INDEX_RESP))
    assert (answer.to, answer.index, answer.entries) == (3, 3, [Entry(data=b"b")])


def test_new_leader_answers_a_waiting_lease_read_when_it_first_commits_in_its_term() -> None:
    node = leader((1,), read_only_option=LEASE_BASED, bounded_lease=False, lease_survives_restart=False)
    node.raw.read_index(b"r")
    assert node.read_states == []
    node.step(acked(2, 2))
    assert node.read_states == [ReadState(2, b"r")]


# By a lease


def test_lease_read_is_answered_without_a_heartbeat_round() -> None:
    node = ready_leader(read_only_option=LEASE_BASED, bounded_lease=False, lease_survives_restart=False)
    node.raw.read_index(b"r")
    assert node.settle() == []
    assert node.read_states == [ReadState(1, b"r")]
    answer = only(node.step(asked()))
    assert (answer.type, answer.to, answer.index, answer.term) == (MSG_READ_INDEX_RESP, 2, 1, 1)


# Through a follower


def test_read_on_a_follower_yields_a_read_state_on_the_follower_not_the_leader() -> None:
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(1, b"x")
    cluster[2].raw.read_index(b"r")
    cluster.settle()
    assert cluster[2].read_states == [ReadState(2, b"r")]
    assert cluster[1].read_states == []


def test_forwarded_read_request_carries_no_term() -> None:
    node = host(term=3)
    node.step(heartbeat(3))
    node.raw.read_index(b"r")
    m = only(node.settle())
    assert m == Message(MSG_READ_INDEX, 2, 1, entries=[Entry(data=b"r")])
    assert only(node.step(asked(from_=3))) == Message(MSG_READ_INDEX, 2, 3, entries=[Entry(data=b"r")])


def test_follower_accepts_one_read_response_per_request_with_the_same_context() -> None:
    node = host(term=3)
    node.step(heartbeat(3))
    node.raw.read_index(b"r")
    node.raw.read_index(b"r")
    node.settle()
    answer = Message(MSG_READ_INDEX_RESP, 1, 2, 3, index=0, entries=[Entry(data=b"r")])
    node.step(answer, answer, answer)
    assert len(node.read_states) == 2
    assert node.raw.status().anomalies.ignored_read_answers == 1


def test_follower_accepts_a_read_response_after_forget_leader() -> None:
    """A follower forwards a read and then calls `forget_leader`. The MsgReadIndexResp is still valid, because it comes
    from the leader of the current term.
    """
    node = host(term=3)
    node.step(heartbeat(3))
    node.raw.read_index(b"r")
    node.settle()
    node.raw.forget_leader()
    node.step(Message(MSG_READ_INDEX_RESP, 1, 2, 3, index=0, entries=[Entry(data=b"r")]))
    assert node.read_states == [ReadState(0, b"r")]


# What is dropped


def _campaigning() -> Host:
    node = host()
    node.raw.campaign()
    return node


def _candidate() -> Host:
    node = host(pre_vote=False)
    node.raw.campaign()
    return node


def _full() -> Host:
    node = ready_leader(max_pending_reads=2)
    node.raw.read_index(b"1")
    node.raw.read_index(b"2")
    return node


def _full_of_postponed() -> Host:
    node = leader(max_pending_reads=1)
    node.raw.read_index(b"1")
    return node


@pytest.mark.parametrize(
    ("node", "reason"),
    [
        pytest.param(host(), ReadDropReason.NO_LEADER, id="no leader"),
        pytest.param(_campaigning(), ReadDropReason.CAMPAIGNING, id="pre-candidate"),
        pytest.param(_candidate(), ReadDropReason.CAMPAIGNING, id="candidate"),
        pytest.param(_full(), ReadDropReason.TOO_MANY, id="too many"),
        pytest.param(_full_of_postponed(), ReadDropReason.TOO_MANY, id="too many that wait for a commit"),
    ],
)
def test_read_is_dropped_without_a_leader_or_with_too_many_pending(node: Host, reason: ReadDropReason) -> None:
    before = node.raw.export_state()
    with pytest.raises(ReadDroppedError) as caught:
        node.raw.read_index(b"r")
    assert caught.value.reason is reason
    assert node.raw.export_state() == before
    node.raw.step(asked())
    assert node.raw.status().anomalies.dropped_reads == 1


def test_max_pending_reads_of_zero_means_no_limit() -> None:
    node = ready_leader(max_pending_reads=0)
    for number in range(300):
        node.raw.read_index(b"%d" % number)
    assert node.raw.basic_status().pending_reads == 300


# What is given up


def test_reads_of_a_deposed_leader_are_aborted() -> None:
    node = ready_leader()
    node.raw.read_index(b"own")
    node.raw.step(asked())
    node.raw.step(heartbeat(9))
    node.settle()
    assert node.aborted_reads == [AbortedRead(b"own", ROLE_CHANGED)]
    assert node.read_states == []
    assert node.raw.basic_status().pending_reads == 0


def test_unconfirmed_read_is_aborted_when_the_leader_loses_its_quorum_and_steps_down() -> None:
    node = ready_leader()
    node.tick(9)
    node.raw.read_index(b"r")
    node.tick(11)
    assert node.role is not Role.StateLeader
    assert node.aborted_reads == [AbortedRead(b"r", ROLE_CHANGED)]


def test_an_aborted_read_alone_does_not_trigger_a_ready() -> None:
    """A node's only unreported event is an aborted read. `has_ready` must stay false, as in etcd raft, and the next
    Ready must report the read once. This delays nothing in practice, because any event that aborts a read produces a
    Ready by itself.
    """
    node = host()
    told = AbortedRead(b"r", ROLE_CHANGED)
    node = Host(node.config, replace(node.raw.export_state(), aborted_reads=(told,)))
    assert not node.raw.has_ready()
    node.raw.campaign()
    assert node.raw.ready().aborted_reads == (told,)
    node.raw.advance()
    assert node.raw.ready().aborted_reads == ()


def test_heartbeat_response_from_an_earlier_term_does_not_confirm_a_reelected_leaders_read() -> None:
    node = ready_leader()
    node.raw.read_index(b"a")
    node.settle()
    node.step(heartbeat(2))
    node.raw.forget_leader()
    elect(node)
    follow(node, 2, 3)
    node.raw.read_index(b"b")
    assert contexts(node.settle()) == [(2, position(1)), (3, position(1))]
    node.step(beat_back(1, position(1)))
    assert node.read_states == []
    node.step(beat_back(3, position(1)))
    assert [state.context for state in node.read_states] == [b"b"]


def test_confirmed_read_is_still_delivered_after_the_leader_steps_down() -> None:
    node = ready_leader()
    node.raw.read_index(b"r")
    node.settle()
    node.raw.step(beat_back(1, position(1)))
    node.raw.step(heartbeat(9))
    assert node.raw.ready().read_states == (ReadState(1, b"r"),)


# Lone voters


def test_single_voter_answers_a_read_without_heartbeat_responses() -> None:
    node = leader(voters=(1,), learners=(2,))
    node.settle()
    node.raw.read_index(b"r")
    node.settle()
    assert node.read_states == [ReadState(1, b"r")]


@pytest.mark.parametrize("learners", [(), (2,)], ids=["alone", "with a learner that is down"])
def test_single_voter_with_a_lease_accumulates_no_pending_reads(learners: tuple[int, ...]) -> None:
    """To renew its read lease, a leader normally queues an internal read that other voters confirm with heartbeat
    responses. A group's only voter gets no such responses, so its queue would only grow. After 100 ticks it must have
    nothing queued, and must still answer a read.
    """
    node = leader(
        voters=(1,),
        learners=learners,
        read_only_option=LEASE_BASED,
        lease_survives_restart=False,
        max_pending_reads=10,
    )
    node.tick(100)
    assert node.raw.export_state().reads.pending == []
    node.raw.read_index(b"r")
    node.settle()
    assert node.read_states == [ReadState(1, b"r")]


def test_sole_voter_of_a_joint_configuration_answers_a_read_at_once() -> None:
    """A leader is the only voter in both halves of a joint configuration that adds a learner. Its reads must not depend
    on that learner, which may not be running yet.
    """
    node = leader(conf_state=ConfState((1,), (2,), (1,)))
    node.settle()
    node.raw.read_index(b"r")
    node.settle()
    assert node.read_states == [ReadState(1, b"r")]


def test_removed_leader_needs_the_remaining_voter_to_confirm_a_read() -> None:
    node = ready_leader(voters=(1, 2), step_down_on_removal=False)
    node.raw.propose_conf_change(change("r1"))
    node.settle()
    node.step(acked(2, 1))
    assert node.raw.status().config.voters == (2,)
    node.raw.read_index(b"r")
    node.settle()
    assert node.read_states == []
    node.step(beat_back(1, position(1)))
    assert node.read_states == [ReadState(2, b"r")]


def test_removing_a_voter_does_not_release_an_unconfirmed_read() -> None:
    node = leader(voters=(1, 2, 3))
    follow(node, 2)
    node.raw.propose_conf_change(change("r3"))
    node.raw.propose(b"x")
    node.settle()
    node.raw.read_index(b"r")
    node.settle()
    node.step(acked(3, 1))
    assert node.raw.status().config.voters == (1, 2)
    assert node.read_states == []
    node.step(beat_back(1, position(1)))
    assert len(node.read_states) == 1


# Scenarios


def test_a_deposed_leader_that_is_still_partitioned_serves_no_read() -> None:
    cluster = Cluster(check_quorum=False, pre_vote=False)
    cluster.elect(1)
    cluster.propose(1, b"old")
    cluster.isolate(1)
    cluster.elect(2)
    cluster.propose(2, b"new")
    cluster[1].raw.read_index(b"stale")
    cluster.tick(5)
    assert cluster[1].role is Role.StateLeader
    assert cluster[1].read_states == []
    cluster.heal()
    cluster[2].raw.read_index(b"fresh")
    cluster.tick(5)
    assert cluster[1].read_states == []
    assert cluster[1].aborted_reads == [AbortedRead(b"stale", ROLE_CHANGED)]
    assert cluster[2].read_states[0].index == cluster[2].commit


@pytest.mark.parametrize("async_storage_writes", [False, True], ids=["sync", "async"])
def test_reads_are_answered_on_leader_followers_and_learners(async_storage_writes: bool) -> None:
    cluster = Cluster((1, 2, 3), (4,), async_storage_writes=async_storage_writes)
    cluster.elect(2)
    for id in cluster.hosts:
        cluster[id].raw.read_index(b"of %d" % id)
        cluster.propose(2, b"x")
    cluster.tick(2)
    assert {id: [state.context for state in each.read_states] for id, each in cluster.hosts.items()} == {
        id: [b"of %d" % id] for id in cluster.hosts
    }


# The quorum shrinks while a read waits


def _removing_2(**knobs: Any) -> Host:
    """A leader of two voters that has proposed the removal of 2, and was asked for a read."""
    node = leader(voters=(1, 2), **knobs)
    node.step(acked(node.last, node.term))
    node.raw.propose_conf_change(change("r2"))
    node.settle()
    node.raw.read_index(b"waits")
    node.settle()  # its heartbeat is lost
    return node


@pytest.mark.parametrize("on", [True, False])
def test_recheck_reads_answers_a_pending_read_once_the_leader_is_the_only_voter_left(on: bool) -> None:
    node = _removing_2(recheck_reads=on)
    node.step(acked(node.last, node.term))
    assert node.raw.status().config.voters == (1,)
    assert [state.context for state in node.read_states] == ([b"waits"] if on else [])
    node.tick(100)
    assert node.raw.status().pending_reads == (0 if on else 1)


def test_pending_read_is_answered_once_removing_voters_makes_its_heartbeat_responses_a_quorum() -> None:
    """Two of five voters have confirmed a pending read. Once two others are removed, those confirmations are a quorum,
    so the read is answered without another heartbeat.
    """
    node = leader(voters=(1, 2, 3, 4, 5))
    node.step(*[acked(node.last, node.term, from_=id) for id in (2, 3)])
    node.raw.propose_conf_change(change("r4 r5"))
    node.settle()
    node.raw.read_index(b"r")
    context = of_type(node.settle(), MSG_HEARTBEAT)[0].context
    node.step(beat_back(node.term, context, from_=2))
    assert node.read_states == []
    node.step(*[acked(node.last, node.term, from_=id) for id in (2, 3)])
    assert node.raw.status().config.is_joint(), "both halves have to confirm: nothing new"
    node.step(*[acked(node.last, node.term, from_=id) for id in (2, 3)])
    assert node.raw.status().config.voters == (1, 2, 3)
    assert [state.context for state in node.read_states] == [b"r"]


@pytest.mark.parametrize(
    ("steps_down", "on"),
    [
        pytest.param(True, True, id="steps down"),
        pytest.param(False, True, id="leads on"),
        pytest.param(False, False, id="leads on, as in the reference"),
    ],
)
def test_removed_leader_aborts_a_pending_read_only_when_stepping_down(steps_down: bool, on: bool) -> None:
    # Of five voters only node 2 will remain, and it confirms the read before the others are removed.
    node = leader(voters=(1, 2, 3, 4, 5), step_down_on_removal=steps_down, recheck_reads=on)
    follow(node, 2, 3)
    for wanted in (change("r1 r3 r4 r5", ConfChangeTransition.ConfChangeTransitionJointExplicit), None):
        node.raw.propose_conf_change(wanted)
        node.settle()
        if wanted is not None:
            follow(node, 2, 3)
    node.raw.read_index(b"r")
    context = of_type(node.settle(), MSG_HEARTBEAT)[0].context
    node.step(beat_back(node.term, context))
    assert node.read_states == []
    commit = node.commit
    follow(node, 2, 3)
    assert node.raw.status().config.voters == (2,)
    assert node.read_states == ([] if steps_down or not on else [ReadState(commit, b"r")])
    assert node.aborted_reads == ([AbortedRead(b"r", ROLE_CHANGED)] if steps_down else [])
    assert node.raw.status().pending_reads == (0 if on else 1)


@pytest.mark.parametrize("on", [True, False], ids=["answered", "as in the reference"])
def test_forwarded_read_is_answered_after_its_sender_is_removed(on: bool) -> None:
    """In a group of two, the follower forwards a read to the leader. The leader sends a heartbeat to confirm its
    leadership, but gets no response. A conf change then removes the follower, which makes the leader a quorum by
    itself. With `recheck_reads`, the leader must now answer the read.
    """
    node = leader(voters=(1, 2), recheck_reads=on)
    node.step(acked(node.last, node.term))
    node.raw.propose_conf_change(change("r2"))
    node.settle()
    node.step(Message(MSG_READ_INDEX, 1, 2, entries=[Entry(data=b"r")]))
    answers = of_type(node.step(acked(node.last, node.term)), MSG_READ_INDEX_RESP)
    assert [(m.to, m.index, m.entries[0].data) for m in answers] == ([(2, 1, b"r")] if on else [])


def test_leader_gains_a_read_lease_once_demoting_a_voter_makes_past_heartbeat_responses_a_quorum() -> None:
    """A leader of four voters gets a heartbeat response from one follower. Two of four are no quorum, so the leader has
    no read lease. A voter that did not respond is then demoted to learner. Two of three are a quorum, so the leader
    must now serve reads from a lease without another heartbeat response.
    """
    node = leader(voters=(1, 2, 3, 4), read_only_option=LEASE_BASED, lease_survives_restart=False)
    follow(node, 2, 3)
    node.raw.propose_conf_change(change("l4"))
    node.settle()
    context = of_type(node.tick(), MSG_HEARTBEAT)[0].context
    node.step(beat_back(node.term, context))
    node.raw.read_index(b"asks")
    node.settle()
    assert node.read_states == []
    follow(node, 2, 3)
    assert node.raw.status().config.voters == (1, 2, 3)
    node.raw.read_index(b"by lease")
    node.settle()
    assert [state.context for state in node.read_states] == [b"by lease"]


def test_new_leader_answers_a_waiting_read_once_removing_a_voter_lets_it_commit_in_its_term() -> None:
    node = host((1, 1), voters=(1, 2), commit=1, pre_vote=False, guard_loop=False)  # etcd takes the call at any time
    node.storage.append([Entry(ENTRY_CONF_CHANGE_V2, 1, 3, encode_conf_change_v2(change("r2")))])
    node = node.restart()
    elect(node)
    node.step(acked(3, node.term))  # the removal, of an earlier term, and not this term's entry
    node.raw.read_index(b"postponed")
    assert node.settle() is not None
    assert node.read_states == []
    assert not node.raw.status().committed_in_term
    node.raw.apply_conf_change(change("r2"))
    node.settle()
    assert [state.context for state in node.read_states] == [b"postponed"]


def test_oldest_forwarded_read_is_aborted_beyond_max_pending_reads() -> None:
    node = host((1,), max_pending_reads=2)
    node.step(heartbeat(1))
    for context in (b"first", b"second", b"third"):
        node.raw.read_index(context)
    node.settle()
    assert node.aborted_reads == [AbortedRead(b"first", ReadDropReason.TOO_MANY)]


# Limits and late messages


def forwarding(*reads: bytes, **knobs: Any) -> Host:
    """A follower of node 2 that has been asked for `reads`."""
    node = host(**knobs)
    node.step(heartbeat(1))
    for context in reads:
        node.raw.read_index(context)
    return node


def test_repeating_a_forwarded_read_at_the_limit_evicts_no_other() -> None:
    assert forwarding(b"a", b"b", b"b", max_pending_reads=2).take().aborted_reads == ()


def test_follower_without_max_pending_reads_keeps_65536_forwarded_reads() -> None:
    node = forwarding(max_pending_reads=0)
    state = node.raw.export_state()
    state.forwarded_reads = tuple((b"%d" % number, 1) for number in range(65535))
    node = Host(node.config, state)
    node.raw.read_index(b"fits")
    node.raw.read_index(b"evicts")
    assert node.take().aborted_reads == (AbortedRead(b"0", ReadDropReason.TOO_MANY),)


def test_read_index_may_be_at_most_2_to_the_32_beyond_the_log() -> None:
    node = forwarding(b"r")
    for index in (2**32 + 1, 2**32):
        node.step(Message(MSG_READ_INDEX_RESP, 1, 2, 1, index=index, entries=[Entry(data=b"r")]))
    assert node.raw.export_state().read_states == (ReadState(2**32, b"r"),)
    assert node.raw.status().anomalies.ignored_read_answers == 1


def with_a_read_answered() -> Host:
    node = ready_leader()
    node.raw.read_index(b"r")
    node.step(beat_back(1, position(1)))
    assert node.read_states == [ReadState(1, b"r")]
    return node


def test_confirming_a_read_that_is_already_answered_changes_nothing() -> None:
    node = with_a_read_answered()
    before = node.raw.export_state()
    assert node.step(beat_back(1, position(1), from_=3)) == []
    assert node.raw.export_state() == before


def test_reads_are_numbered_from_1_again_after_a_term_whose_reads_were_all_answered() -> None:
    node = with_a_read_answered()
    node.step(heartbeat(2))
    elect(node)
    follow(node, 2, 3)
    node.raw.read_index(b"s")
    assert contexts(node.settle()) == [(2, position(1)), (3, position(1))]


@pytest.mark.parametrize(("on", "beats"), [(True, []), (False, [(2, b"")])])
def test_postponed_read_of_the_last_voter_skips_the_heartbeat_with_single_voter_reads_need_commit(
    on: bool, beats: list[tuple[int, bytes]]
) -> None:
    node = leader(voters=(1, 2), single_voter_reads_need_commit=on, guard_loop=False)  # etcd takes the call at any time
    node.raw.read_index(b"r")
    node.raw.apply_conf_change(change("l2"))
    assert contexts(node.settle()) == beats
    assert node.read_states == [ReadState(1, b"r")]
