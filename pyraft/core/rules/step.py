"""The entry points for messages and ticks. Read this module first.

    message ─> step ─ term check ─> votes | leader | candidate | follower
    clock   ─> tick ─> campaign | heartbeat, quorum check

Every message's term is checked first. A higher term makes this node a follower in that term, except in a pre-vote
request, a granted pre-vote, or a vote request that a lease blocks. A message with a lower term is answered or ignored,
and never reaches the role handlers. Messages without a term (proposals, reads) go directly to `roles`.

Source: thesis §3.3, §6.2, §9.6; etcd raft.go Step, tickElection, tickHeartbeat.
"""

from __future__ import annotations

from pyraft.core.rules import election, proposals, replication, roles, transitions
from pyraft.core.rules.raft import Raft
from pyraft.core.types import FOLLOWER, LEADER, NONE_ID
from raftpb.enums import (
    MSG_APP,
    MSG_APP_RESP,
    MSG_HEARTBEAT,
    MSG_PRE_VOTE,
    MSG_PRE_VOTE_RESP,
    MSG_SNAP,
    MSG_VOTE,
    MSG_VOTE_RESP,
)
from raftpb.message import Message


def step(r: Raft, m: Message) -> None:
    """Process a message that carries a term: check the term, then dispatch by role."""
    if r.tracer is not None:
        r.tracer.receive(r, m)
    t = m.type
    if t is MSG_VOTE or t is MSG_PRE_VOTE:
        _step_vote_request(r, m)
        return
    if m.reject and (t is MSG_VOTE_RESP or t is MSG_PRE_VOTE_RESP):
        election.learn_commit(r, m)
    if m.term != r.term and not _passes_term_gate(r, m):
        return
    if r.role is LEADER:
        roles.step_leader(r, m)
    elif r.role is FOLLOWER:
        roles.step_follower(r, m)
    else:
        roles.step_candidate(r, m)


def _step_vote_request(r: Raft, m: Message) -> None:
    if election.refuses_by_lease(r, m):
        if r.promise.is_running():
            r.logger.info("%x: ignores %s from %x: a lease may be running", r.id, m.type, m.from_)
        else:
            r.logger.info("%x: ignores %s from %x: leader %x was heard recently", r.id, m.type, m.from_, r.leader)
        return
    election.learn_commit(r, m)
    if _passes_term_gate(r, m):
        election.handle_vote_request(r, m)


def _passes_term_gate(r: Raft, m: Message) -> bool:
    """Handle a message's higher or lower term. Return False if the message is stale and needs no further handling."""
    if m.term > r.term:
        _enter_higher_term(r, m)
    elif m.term < r.term:
        _answer_lower_term(r, m)
        return False
    return True


def _enter_higher_term(r: Raft, m: Message) -> None:
    """Become a follower in the message's higher term, unless it is a pre-vote request or a granted pre-vote."""
    t = m.type
    if t is MSG_PRE_VOTE or (t is MSG_PRE_VOTE_RESP and not m.reject):
        return
    is_from_leader = t is MSG_APP or t is MSG_HEARTBEAT or t is MSG_SNAP
    transitions.become_follower(r, m.term, m.from_ if is_from_leader else NONE_ID)


def _answer_lower_term(r: Raft, m: Message) -> None:
    """Respond to a message from an earlier term, if its sender could not learn the current term otherwise.

    With check-quorum or pre-vote, a node that cannot win does not raise other nodes' terms. So without a response, an
    outdated leader would keep sending to a follower that ignores it, and a pre-candidate from an old term would never
    get an answer.
    """
    if m.type is MSG_APP or m.type is MSG_HEARTBEAT:
        if r.check_quorum or r.pre_vote:
            r.send(Message(MSG_APP_RESP, m.from_))
    elif m.type is MSG_PRE_VOTE:
        r.send(election.with_commit(r, Message(MSG_PRE_VOTE_RESP, m.from_, term=r.term, reject=True)))


def tick(r: Raft) -> None:
    """Advance this node's clock by one tick."""
    r.ticks += 1
    if r.promise.ticks_left > 0:
        r.promise.ticks_left -= 1
    r.election_elapsed += 1
    if r.role is LEADER:
        _tick_leader(r)
    elif r.election_elapsed >= r.randomized_election_timeout and r.is_promotable():
        r.election_elapsed = 0
        election.hup(r, False)


def _tick_leader(r: Raft) -> None:
    r.heartbeat_elapsed += 1
    if r.election_elapsed >= r.election_timeout:
        r.election_elapsed = 0
        if r.check_quorum:
            election.check_quorum(r)
        if r.lead_transferee != NONE_ID:
            r.logger.info("%x: gives up the transfer of leadership to %x", r.id, r.lead_transferee)
        r.lead_transferee = NONE_ID
    if r.role is LEADER and r.retry_auto_leave and r.tracker.config.auto_leave and r.lead_transferee == NONE_ID:
        proposals.leave_joint(r)  # the first attempt may have been dropped
    if r.role is LEADER and r.heartbeat_elapsed >= r.heartbeat_timeout:
        r.heartbeat_elapsed = 0
        replication.broadcast_heartbeat(r)
