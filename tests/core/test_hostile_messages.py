"""Validation in `step`: invalid peer messages are refused, and unusual but valid ones are accepted."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from harness import (
    acked,
    append,
    beat_back,
    elect,
    follow,
    heartbeat,
    host,
    log_of,
    only,
    rejected,
    snapshot_message,
    vote_for,
    voted,
)
from hostile_scene import (
    FOLLOWER,
    LAST_POSITION,
    LEADER,
    MEMBERS,
    ROLES,
    TERM,
    in_role,
    refuses,
)

from pyraft import (
    AbortedRead,
    InvalidMessageError,
    InvalidReason,
    LocalMessageError,
    PeerNotFoundError,
    ReadDropReason,
    Role,
)
from raftpb.codec import decode_message
from raftpb.enums import (
    ENTRY_CONF_CHANGE,
    ENTRY_CONF_CHANGE_V2,
    ENTRY_NORMAL,
    MSG_PROP,
    MSG_READ_INDEX,
    MSG_READ_INDEX_RESP,
    MSG_SNAP,
    MSG_TIMEOUT_NOW,
    MSG_TRANSFER_LEADER,
    MSG_VOTE_RESP,
    MessageType,
)
from raftpb.message import ConfState, Entry, Message, Snapshot, SnapshotMetadata

# What is refused, whoever sends it and whatever this node is.

ENTRY = Entry(ENTRY_NORMAL, TERM, 6, b"x")


def snapshot(index: int = 9, term: int = 4, conf_state: ConfState = MEMBERS) -> Snapshot:
    return Snapshot(b"state", SnapshotMetadata(conf_state, index, term))


def proposal(*entries: Entry, from_: int = 2) -> Message:
    return Message(MSG_PROP, 1, from_, entries=list(entries))


def read(*entries: Entry, from_: int = 2, term: int = 0) -> Message:
    return Message(MSG_READ_INDEX, 1, from_, term, entries=list(entries))


REFUSED = [
    # the numbers
    pytest.param(heartbeat(-1), InvalidReason.MALFORMED, id="negative term"),
    pytest.param(heartbeat(LAST_POSITION + 1), InvalidReason.MALFORMED, id="term after which there is no next"),
    pytest.param(append(TERM, (1, -1)), InvalidReason.MALFORMED, id="negative index"),
    pytest.param(
        append(TERM, (1, LAST_POSITION + 1)), InvalidReason.MALFORMED, id="index after which there is no next"
    ),
    pytest.param(append(TERM, (-1, 1)), InvalidReason.MALFORMED, id="negative log term"),
    pytest.param(heartbeat(TERM, -1), InvalidReason.MALFORMED, id="negative commit"),
    pytest.param(heartbeat(TERM, 2**63 - 1), InvalidReason.MALFORMED, id="huge commit"),
    pytest.param(rejected(3, TERM, (1, -2)), InvalidReason.MALFORMED, id="negative hint"),
    # the envelope
    pytest.param(append(TERM, to=2), InvalidReason.WRONG_DESTINATION, id="for another node"),
    pytest.param(append(TERM, to=0), InvalidReason.WRONG_DESTINATION, id="for nobody"),
    pytest.param(proposal(Entry(data=b"x"), from_=0), InvalidReason.BAD_SENDER, id="proposal from nobody"),
    pytest.param(append(TERM, from_=0), InvalidReason.BAD_SENDER, id="append from nobody"),
    pytest.param(append(TERM, from_=-1), InvalidReason.BAD_SENDER, id="from the append thread"),
    pytest.param(append(TERM, from_=-2), InvalidReason.BAD_SENDER, id="from the apply thread"),
    pytest.param(append(TERM, from_=1), InvalidReason.BAD_SENDER, id="append from this node"),
    pytest.param(acked(6, TERM, from_=1), InvalidReason.BAD_SENDER, id="acknowledgement from this node"),
    pytest.param(voted(TERM, from_=1), InvalidReason.BAD_SENDER, id="vote from this node"),
    pytest.param(heartbeat(0), InvalidReason.ZERO_TERM, id="heartbeat without a term"),
    pytest.param(append(0), InvalidReason.ZERO_TERM, id="append without a term"),
    pytest.param(Message(MSG_TIMEOUT_NOW, 1, 2), InvalidReason.ZERO_TERM, id="invitation without a term"),
    pytest.param(Message(MSG_TRANSFER_LEADER, 1, 2), InvalidReason.ZERO_TERM, id="transfer without a term"),
    pytest.param(Message(MSG_PROP, 1, 2, 5, entries=[Entry()]), InvalidReason.UNEXPECTED_TERM, id="proposal with term"),
    pytest.param(read(Entry(data=b"r"), term=5), InvalidReason.UNEXPECTED_TERM, id="read with a term"),
    # proposals and reads
    pytest.param(proposal(), InvalidReason.BAD_PROPOSAL, id="proposal without entries"),
    pytest.param(proposal(Entry(index=9)), InvalidReason.BAD_PROPOSAL, id="proposal with an index"),
    pytest.param(proposal(Entry(), Entry(term=9)), InvalidReason.BAD_PROPOSAL, id="proposal with a term in an entry"),
    pytest.param(
        proposal(Entry(ENTRY_CONF_CHANGE, data=b"\xff")), InvalidReason.BAD_PROPOSAL, id="proposed change that is none"
    ),
    pytest.param(
        proposal(Entry(ENTRY_CONF_CHANGE_V2, data=b"\x08\x63")), InvalidReason.BAD_PROPOSAL, id="unknown transition"
    ),
    pytest.param(read(), InvalidReason.BAD_PROPOSAL, id="read without a context"),
    pytest.param(read(Entry(data=b"a"), Entry(data=b"b")), InvalidReason.BAD_PROPOSAL, id="two reads in one"),
    pytest.param(read(Entry()), InvalidReason.BAD_CONTEXT, id="read with an empty context"),
    pytest.param(read(Entry(data=bytes(257))), InvalidReason.BAD_CONTEXT, id="read with a long context"),
    # appends
    pytest.param(append(TERM, (3, 4), [ENTRY]), InvalidReason.BAD_ENTRIES, id="gap before the entries"),
    pytest.param(append(TERM, (3, 5), [ENTRY, ENTRY]), InvalidReason.BAD_ENTRIES, id="entry twice"),
    pytest.param(append(TERM, (3, 5), log_of([0], 6)), InvalidReason.BAD_ENTRIES, id="entry of no term"),
    pytest.param(append(TERM, (3, 5), log_of([-1], 6)), InvalidReason.BAD_ENTRIES, id="entry of a negative term"),
    pytest.param(append(TERM, (3, 5), log_of([2], 6)), InvalidReason.BAD_ENTRIES, id="entry older than the one before"),
    pytest.param(append(TERM, (3, 5), log_of([5, 4], 6)), InvalidReason.BAD_ENTRIES, id="terms that fall"),
    pytest.param(append(TERM, (3, 5), log_of([6], 6)), InvalidReason.BAD_ENTRIES, id="entry newer than its leader"),
    pytest.param(append(TERM, (6, 5)), InvalidReason.BAD_ENTRIES, id="position newer than its leader"),
    pytest.param(
        append(TERM, (3, LAST_POSITION), log_of([3], LAST_POSITION + 1)),
        InvalidReason.BAD_ENTRIES,
        id="beyond all bounds",
    ),
    pytest.param(
        append(TERM, (3, 5), [Entry(ENTRY_CONF_CHANGE, TERM, 6, b"\xff")]),
        InvalidReason.BAD_ENTRIES,
        id="no change in it",
    ),
    pytest.param(append(TERM, (0, 0), [Entry(index=1)]), InvalidReason.BAD_ENTRIES, id="an entry of term 0"),
    # acknowledgements
    pytest.param(acked(3, TERM, from_=9), None, id="acknowledgement of a stranger"),
    pytest.param(beat_back(TERM, from_=9), None, id="heartbeat answer of a stranger"),
    pytest.param(voted(TERM, from_=9), None, id="vote of a stranger"),
    pytest.param(voted(TERM + 1, from_=9, pre=True), None, id="pre-vote of a stranger"),
    pytest.param(Message(MSG_READ_INDEX_RESP, 1, 9, TERM), None, id="read answer of a stranger"),
    pytest.param(rejected(3, TERM, (6, 2)), InvalidReason.BAD_ACK, id="hint of a later term"),
    # contexts
    pytest.param(heartbeat(TERM, context=bytes(257)), InvalidReason.BAD_CONTEXT, id="heartbeat with 257 bytes"),
    pytest.param(beat_back(TERM, bytes(257)), InvalidReason.BAD_CONTEXT, id="heartbeat answer with 257 bytes"),
    # snapshots
    pytest.param(Message(MSG_SNAP, 1, 2, TERM), InvalidReason.BAD_SNAPSHOT, id="no snapshot"),
    pytest.param(snapshot_message(TERM, snapshot(0)), InvalidReason.BAD_SNAPSHOT, id="snapshot of nothing"),
    pytest.param(snapshot_message(TERM, snapshot(-9)), InvalidReason.BAD_SNAPSHOT, id="snapshot at a negative index"),
    pytest.param(
        snapshot_message(TERM, snapshot(LAST_POSITION + 1)), InvalidReason.BAD_SNAPSHOT, id="snapshot beyond all bounds"
    ),
    pytest.param(snapshot_message(TERM, snapshot(9, 0)), InvalidReason.BAD_SNAPSHOT, id="snapshot of no term"),
    pytest.param(snapshot_message(TERM, snapshot(9, -3)), InvalidReason.BAD_SNAPSHOT, id="snapshot of a negative term"),
    pytest.param(
        snapshot_message(TERM, snapshot(9, 6)), InvalidReason.BAD_SNAPSHOT, id="snapshot newer than its leader"
    ),
    pytest.param(
        snapshot_message(TERM, snapshot(conf_state=ConfState((), (1,)))),
        InvalidReason.BAD_SNAPSHOT,
        id="without voters",
    ),
    pytest.param(
        snapshot_message(TERM, snapshot(conf_state=ConfState((1, 2), (2,)))),
        InvalidReason.BAD_SNAPSHOT,
        id="voting learner",
    ),
    pytest.param(
        snapshot_message(TERM, snapshot(conf_state=ConfState((1, 1)))),
        InvalidReason.BAD_SNAPSHOT,
        id="voter named twice",
    ),
    pytest.param(
        snapshot_message(TERM, snapshot(conf_state=ConfState((1, -2)))), InvalidReason.BAD_SNAPSHOT, id="negative voter"
    ),
    pytest.param(
        snapshot_message(TERM, snapshot(conf_state=ConfState((1,), (), (1, 2), (3,)))),
        InvalidReason.BAD_SNAPSHOT,
        id="learner to be that is no outgoing voter",
    ),
    pytest.param(
        snapshot_message(TERM, snapshot(conf_state=ConfState((1,), auto_leave=True))),
        InvalidReason.BAD_SNAPSHOT,
        id="leaving what is not joint",
    ),
]


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize(("m", "reason"), REFUSED)
def test_an_invalid_message_is_refused_with_its_reason_in_every_role(
    m: Message, reason: InvalidReason | None, role: Role
) -> None:
    error = refuses(in_role(role), m)
    # A `reason` of None marks a message from a non-member, which may just have been removed.
    if reason is None:
        assert isinstance(error, PeerNotFoundError)
        assert error.message is m
    else:
        assert isinstance(error, InvalidMessageError)
        assert error.reason is reason


LOCAL_TYPES = (
    MessageType.MsgHup,
    MessageType.MsgBeat,
    MessageType.MsgUnreachable,
    MessageType.MsgSnapStatus,
    MessageType.MsgCheckQuorum,
    MessageType.MsgStorageAppend,
    MessageType.MsgStorageAppendResp,
    MessageType.MsgStorageApply,
    MessageType.MsgStorageApplyResp,
    MessageType.MsgForgetLeader,
)


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("kind", LOCAL_TYPES, ids=str)
@pytest.mark.parametrize("from_", [0, 1, 2, -1, -2])
def test_step_refuses_local_message_types(kind: MessageType, from_: int, role: Role) -> None:
    m = Message(kind, 1, from_, TERM, 3, 5)
    error = refuses(in_role(role), m)
    assert isinstance(error, LocalMessageError)
    assert error.message is m


@pytest.mark.parametrize("async_storage_writes", [False, True], ids=["sync", "async"])
@pytest.mark.parametrize(
    "m",
    [
        pytest.param(Message(MessageType.MsgStorageAppendResp, 1, -1, TERM, TERM, 6), id="from the append thread"),
        pytest.param(Message(MessageType.MsgStorageApplyResp, 1, -2, entries=[ENTRY]), id="from the apply thread"),
        pytest.param(acked(6, TERM, from_=1), id="to itself"),
    ],
)
def test_step_refuses_storage_responses_and_self_addressed_acks(m: Message, async_storage_writes: bool) -> None:
    node = in_role(LEADER, async_storage_writes=async_storage_writes)
    node.raw.propose(b"not durable")
    refuses(node, m)


def test_a_plain_int_as_message_type_is_refused() -> None:
    # The compiled build already raises when a Message is constructed with an int as its type.
    with pytest.raises((InvalidMessageError, TypeError), match=r"not a MessageType|MessageType object expected"):
        in_role(FOLLOWER).raw.step(Message(3, 1, 2, TERM))  # type: ignore[arg-type]


def test_a_sender_id_beyond_int64_is_refused() -> None:
    # The compiled build and the codec already refuse to construct a Message with an id of 2^63.
    with pytest.raises((InvalidMessageError, TypeError, OverflowError), match=r"an id of 2\^63|i64"):
        in_role(FOLLOWER).raw.step(heartbeat(TERM, from_=2**63))


@pytest.mark.parametrize(
    "m",
    [
        pytest.param(acked(7, TERM), id="accepts what was never sent"),
        pytest.param(rejected(7, TERM, (3, 5)), id="refuses what was never sent"),
    ],
)
def test_an_append_response_beyond_the_last_index_is_refused(m: Message) -> None:
    error = refuses(in_role(LEADER), m)
    assert isinstance(error, InvalidMessageError)
    assert error.reason is InvalidReason.BAD_ACK


def test_an_ack_beyond_the_last_index_raises_no_error_if_it_is_from_another_term() -> None:
    node = in_role(LEADER)
    before = node.raw.export_state()
    node.raw.step(acked(7, TERM - 1))
    assert node.raw.export_state() == before
    node.raw.step(acked(7, TERM + 1))
    assert (node.role, node.term) == (FOLLOWER, TERM + 1)


@pytest.mark.parametrize("position", [2, 2**64 - 1])
def test_a_heartbeat_response_confirming_an_unrequested_read_is_refused(position: int) -> None:
    node = in_role(LEADER)
    follow(node, 2)
    node.raw.read_index(b"one")
    error = refuses(node, beat_back(TERM, position.to_bytes(8, "little")))
    assert isinstance(error, InvalidMessageError)
    assert error.reason is InvalidReason.BAD_CONTEXT
    node.raw.step(beat_back(TERM, (1).to_bytes(8, "little")))


def test_a_read_confirmation_of_an_old_term_is_ignored() -> None:
    node = in_role(LEADER)
    before = node.raw.export_state()
    node.raw.step(beat_back(TERM - 1, (99).to_bytes(8, "little")))
    assert node.raw.export_state() == before


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"\x20" + b"\xff" * 9 + b"\x01", id="term of 2^64 - 1"),
        pytest.param(b"\x08\x18", id="type 24"),
        pytest.param(b"\x08", id="cut short"),
        pytest.param(b"\x3a\x05\x08", id="entry cut short"),
        pytest.param(b"\x3a\x02\x08\x03", id="entry of type 3"),
        pytest.param(b"\x72\x02" * 200, id="too deep or cut short"),
    ],
)
def test_undecodable_bytes_are_refused_as_malformed(data: bytes) -> None:
    with pytest.raises(InvalidMessageError) as caught:
        decode_message(data)
    assert caught.value.reason is InvalidReason.MALFORMED


# What is taken, and what comes of it.


@pytest.mark.parametrize(
    "m",
    [
        pytest.param(append(TERM + 1, (3, 5), log_of([6], 6), from_=9), id="append"),
        pytest.param(heartbeat(TERM + 1, from_=9), id="heartbeat"),
        pytest.param(snapshot_message(TERM + 1, snapshot(), from_=9), id="snapshot"),
    ],
)
def test_a_follower_accepts_a_leader_outside_its_config(m: Message) -> None:
    """A joining or lagging node learns the current membership from the leader, so it must accept messages from a leader
    that its own configuration does not list yet.
    """
    node = in_role(FOLLOWER)
    assert only(node.step(m)).to == 9
    assert (node.term, node.leader) == (TERM + 1, 9)


def test_a_follower_votes_for_a_candidate_outside_its_config() -> None:
    node = in_role(FOLLOWER, check_quorum=False)
    answer = only(node.step(vote_for(TERM + 1, (3, 5), from_=9)))
    assert (answer.type, answer.to, answer.reject) == (MSG_VOTE_RESP, 9, False)


def test_a_leader_accepts_its_own_proposal_forwarded_back() -> None:
    """Nodes with a stale view of the leader can forward a proposal in a circle, so a leader may receive a MsgProp that
    names itself as the sender.
    """
    node = in_role(LEADER)
    node.raw.step(proposal(Entry(data=b"x"), from_=1))
    assert node.last == 7


def test_a_leader_that_receives_its_own_forwarded_read_twice_drops_the_second_copy() -> None:
    """A follower forwards a read request to its leader, and is then elected leader itself. The request is forwarded
    back to it, and it queues the read for the caller that is waiting. A duplicate of the request then arrives. No
    caller waits for a second answer, so the node must drop the duplicate.
    """
    node = in_role(FOLLOWER)
    node.raw.read_index(b"r")
    node.settle()
    elect(node)
    node.raw.step(read(Entry(data=b"r"), from_=1))
    assert node.raw.status().pending_reads == 1
    node.raw.step(read(Entry(data=b"r"), from_=1))
    assert node.raw.status().pending_reads == 1
    assert node.raw.status().anomalies.dropped_reads == 1


def test_a_read_forwarded_as_follower_is_aborted_if_it_comes_back_while_the_node_campaigns() -> None:
    node = in_role(FOLLOWER, pre_vote=False)
    node.raw.read_index(b"r")
    node.settle()
    node.raw.campaign()
    node.step(read(Entry(data=b"r"), from_=1))
    node.settle()
    assert node.aborted_reads == [AbortedRead(b"r", ReadDropReason.CAMPAIGNING)]


OF_ANY_TERM: dict[str, Callable[[int], Message]] = {
    "append": append,
    "append response": lambda term: acked(3, term),
    "heartbeat": heartbeat,
    "heartbeat response": beat_back,
    "vote": lambda term: vote_for(term, (9, 9), b"CampaignTransfer"),
    "vote response": voted,
    "pre-vote": lambda term: vote_for(term, (9, 9), pre=True),
    "pre-vote response": lambda term: voted(term, pre=True),
    "pre-vote refused": lambda term: voted(term, reject=True, pre=True),
    "snapshot": lambda term: snapshot_message(term, snapshot()),
    "read answer": lambda term: Message(MSG_READ_INDEX_RESP, 1, 2, term),
    "timeout now": lambda term: Message(MSG_TIMEOUT_NOW, 1, 2, term),
    "transfer": lambda term: Message(MSG_TRANSFER_LEADER, 1, 2, term),
}


@pytest.mark.parametrize("make", OF_ANY_TERM.values(), ids=OF_ANY_TERM)
@pytest.mark.parametrize("role", ROLES)
def test_a_message_more_than_2_pow_32_terms_ahead_is_refused(role: Role, make: Callable[[int], Message]) -> None:
    """Accepting a huge term could exhaust the term numbers, and then no leader could be elected."""
    node = in_role(role)
    for term in (TERM + 2**32 + 1, LAST_POSITION):
        before = node.raw.status().anomalies.refused_messages
        with pytest.raises(InvalidMessageError) as caught:
            node.raw.step(make(term))
        assert caught.value.reason is InvalidReason.TERM_JUMP
        assert node.raw.status().anomalies.refused_messages == before + 1
    assert node.raw.status().term_jump
    assert (node.role, node.term) == (role, TERM)


def test_message_exactly_2_pow_32_terms_ahead_is_accepted() -> None:
    node = in_role(FOLLOWER)
    node.step(heartbeat(TERM + 2**32))
    assert node.term == TERM + 2**32
    assert not node.raw.status().term_jump


@pytest.mark.parametrize("make", [heartbeat, append, lambda term: snapshot_message(term, snapshot())])
def test_a_node_at_term_0_accepts_message_terms_only_up_to_2_pow_32(make: Callable[[int], Message]) -> None:
    newcomer = host(voters=())
    assert newcomer.term == 0
    error = refuses(newcomer, make(2**32 + 1))
    assert isinstance(error, InvalidMessageError)
    assert error.reason is InvalidReason.TERM_JUMP
    newcomer.step(make(2**32))
    assert newcomer.term == 2**32


@pytest.mark.parametrize("context", [b"x", b"7 bytes", b"nine byte", bytes(256)], ids=len)
def test_a_follower_echoes_any_heartbeat_context(context: bytes) -> None:
    """A leader running etcd raft up to 3.6 puts a read request's arbitrary context bytes into its heartbeats, so a
    follower must echo a context of any length.
    """
    node = in_role(FOLLOWER)
    assert only(node.step(heartbeat(TERM, context=context))) == beat_back(TERM, context, from_=1, to=2)


@pytest.mark.parametrize("context", [b"x", b"seven..", b"nine byte", bytes(256)], ids=len)
def test_a_leader_refuses_a_heartbeat_response_context_of_the_wrong_length(context: bytes) -> None:
    error = refuses(in_role(LEADER), beat_back(TERM, context))
    assert isinstance(error, InvalidMessageError)
    assert error.reason is InvalidReason.BAD_CONTEXT
