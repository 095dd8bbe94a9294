"""RawNode: one node of a Raft group, which the application drives.

    while True:
        node.tick() every so often; node.step(m) for each message that arrives; node.propose(data) for each request
        if node.has_ready():
            ready = node.ready()       # persist, send, apply: see pyraft.core.ready
            node.advance()

Do not call methods from two threads at the same time, nor inside a callback of the Storage, the logger or the trace
logger.

Source: etcd rawnode.go.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import final

from pyraft.core import validation
from pyraft.core.arguments import check_change, check_config, check_id
from pyraft.core.bootstrap import Peer, bootstrap, check_bootstrap
from pyraft.core.config import Config
from pyraft.core.core_state import CoreState, export_state, import_state
from pyraft.core.errors import (
    DropReason,
    ForwardedProposalDroppedError,
    MisuseError,
    ProposalDroppedError,
    ReadDroppedError,
    StepError,
)
from pyraft.core.guard import Guard
from pyraft.core.ready import Ready
from pyraft.core.ready_builder import ReadyBuilder, acknowledge, build_ready, count_changes, has_ready, note_stored
from pyraft.core.rules import acks, durability, election, membership, roles, step
from pyraft.core.rules.raft import Raft
from pyraft.core.rules.start import new_raft
from pyraft.core.status import BasicStatus, Status, basic_status_of, status_of
from pyraft.core.types import (
    LEADER,
    MAX_CONTEXT_BYTES,
    MAX_INTEGER,
    NO_LIMIT,
    NONE_ID,
    CampaignRefusal,
    SnapshotStatus,
    TransferRefusal,
    payload_size,
    u64,
)
from raftpb.codec import encode_conf_change, encode_conf_change_v2
from raftpb.confchange import AnyConfChange, ConfChange, ConfChangeV2
from raftpb.enums import (
    ENTRY_CONF_CHANGE,
    ENTRY_CONF_CHANGE_V2,
    ENTRY_NORMAL,
    MSG_PRE_VOTE_RESP,
    MSG_PROP,
    MSG_READ_INDEX,
    MSG_SNAP,
    MSG_STORAGE_APPEND_RESP,
    MSG_STORAGE_APPLY_RESP,
)
from raftpb.message import ConfState, Entry, Message


@final
class RawNode:
    """A node of a Raft group, without I/O, clock or threads.

    A new RawNode continues from the content of its Storage. To start a new cluster, call `bootstrap` next on each
    founding member. Raises StorageError if the Storage is inconsistent, ConfigError if `Config.applied` does not fit
    it, TypeError if `config` is no Config.

    An exception of the Storage or an InvariantError stops the node for good. The call raises this error, every later
    call raises NodeFailedError, and nothing more is sent.
    """

    def __init__(self, config: Config, state: CoreState | None = None) -> None:
        check_config(config)
        self._raft: Raft = new_raft(config) if state is None else Raft(config)
        self._builder: ReadyBuilder = ReadyBuilder() if state is None else state.builder.clone()
        self._max_entry_size: u64 = config.max_entry_size if config.max_entry_size != 0 else NO_LIMIT
        self._guard: Guard = Guard(self._raft)
        if state is None:
            note_stored(self._raft.stored, self._builder)
        else:
            import_state(self._raft, state)

    # -- the Ready loop

    def has_ready(self) -> bool:
        """True if there is work for the application: call `ready`. `aborted_reads` and `refused_conf_changes` alone do
        not count; they come with the next Ready.
        """
        if self._guard.is_closed:
            self._guard.open()
        return has_ready(self._raft, self._builder)

    def ready(self) -> Ready:
        """Return the work for the application; `pyraft.core.ready` says what to do with it, and in which order.

        Raises MisuseError if the previous Ready was not followed by `advance` (unless writes are asynchronous).
        """
        if self._guard.is_closed:
            self._guard.open()
        if self._builder.awaits_advance:
            raise MisuseError("advance() the previous Ready first")
        self._guard.is_closed = True
        try:
            made = build_ready(self._raft, self._builder)
        except BaseException as error:
            self._guard.fail(error)
            raise
        self._guard.is_closed = False
        return made

    def advance(self) -> None:
        """Confirm that the last Ready was persisted, sent and applied.

        Raises MisuseError without an unconfirmed Ready, or with `Config.async_storage_writes`.
        """
        if self._guard.is_closed:
            self._guard.open()
        if self._raft.async_storage_writes:
            raise MisuseError(
                "advance() has no meaning with async_storage_writes; step_storage() the responses instead"
            )
        if not self._builder.awaits_advance:
            raise MisuseError("advance() without a Ready; call ready() first")
        self._guard.is_closed = True
        try:
            acknowledge(self._raft, self._builder)
        except BaseException as error:
            self._guard.fail(error)
            raise
        self._guard.is_closed = False

    # -- time and messages

    def tick(self, count: int = 1) -> None:
        """Advance the clock by `count` ticks. More than `election_tick` at once count as that many, so that a long
        pause does not bring several elections.

        Raises ValueError if `count` is negative, TypeError if it is no integer.
        """
        if not isinstance(count, int) or isinstance(count, bool):
            raise TypeError(f"count is {count!r}; expected a number of ticks")
        if count < 0:
            raise ValueError(f"count is {count}; time does not run backwards")
        if self._guard.is_closed:
            self._guard.open()
        r = self._raft
        left: u64 = r.election_timeout
        if count < NO_LIMIT:  # a larger one might not even fit
            asked: u64 = count
            if asked < left:
                left = asked
        self._guard.is_closed = True
        try:
            while left > 0:
                step.tick(r)
                left -= 1
        except BaseException as error:
            self._guard.fail(error)
            raise
        self._guard.is_closed = False

    def step(self, m: Message) -> None:
        """Process a message from the network. Do not change `m` afterwards.

        Raises StepError if no node of this group could have sent it, or if it forwards a proposal that was dropped
        here. The node is then unchanged.
        """
        if self._guard.is_closed:
            self._guard.open()
        if not isinstance(m, Message):
            raise TypeError(f"step() takes a Message, not {m!r}")
        r = self._raft
        try:
            validation.validate_message(r, m)
        except StepError:
            r.anomalies.refused_messages += 1
            raise
        dropped: DropReason | None = None
        refusal: StepError | None = None
        self._guard.is_closed = True
        try:
            t = m.type
            if t is MSG_PROP:
                dropped = roles.propose(r, m.from_, [Entry(entry.type, 0, 0, entry.data) for entry in m.entries])
            elif t is MSG_READ_INDEX:
                roles.read_index_passed_on(r, m.from_, m.entries[0].data)
            elif m.snapshot is not None and t is MSG_SNAP:
                refusal = validation.history_refusal(r, m.snapshot, m.from_)
                if refusal is None:
                    step.step(r, m)
            else:
                step.step(r, m)
        except BaseException as error:
            self._guard.fail(error)
            raise
        self._guard.is_closed = False
        if refusal is not None:
            r.anomalies.refused_messages += 1
            raise refusal
        if dropped is not None:
            raise ForwardedProposalDroppedError(dropped)

    def step_storage(self, m: Message) -> None:
        """Process a response of a storage thread to this node, after it has done a MsgStorageAppend or MsgStorageApply.
        Never pass it a message from the network: another node could then claim that this node's disk has data which it
        does not have.

        Raises StepError if `m` is no such response. The node is then unchanged.
        """
        if self._guard.is_closed:
            self._guard.open()
        if not isinstance(m, Message):
            raise TypeError(f"step_storage() takes a Message, not {m!r}")
        r = self._raft
        if not r.async_storage_writes:
            raise MisuseError("step_storage() needs Config.async_storage_writes; call advance() instead")
        validation.check_storage_answer(r, m)
        with self._guard:
            if m.type is MSG_STORAGE_APPEND_RESP:
                self._take_append_answer(m)
            elif m.type is MSG_STORAGE_APPLY_RESP:
                self._take_apply_answer(m)
            elif m.term > r.term and (m.type is not MSG_PRE_VOTE_RESP or m.term > r.term + 1):
                r.anomalies.ignored_storage_answers += 1  # of a term that this node never was in
            else:
                step.step(r, m)

    def _take_append_answer(self, m: Message) -> None:
        r = self._raft
        unstable = r.log.unstable
        if m.term > r.term:
            r.anomalies.ignored_storage_answers += 1
        elif 0 < m.index < unstable.offset_in_progress:
            durability.handle_appended(r, m.term, m.log_term, m.index)
        if m.snapshot is not None:
            if m.snapshot.metadata.index <= r.log.committed:
                durability.handle_snapshot_appended(r, m.snapshot.metadata.index)
            else:
                r.anomalies.ignored_storage_answers += 1

    def _take_apply_answer(self, m: Message) -> None:
        r = self._raft
        if not m.entries:
            return
        last: u64 = m.entries[len(m.entries) - 1].index
        if last > r.log.applying:
            r.anomalies.ignored_storage_answers += 1
            return
        durability.handle_applied(r, last, payload_size(m.entries), count_changes(m.entries))

    # -- requests of the application

    def propose(self, data: bytes | bytearray | memoryview) -> None:
        """Propose `data` for the log. A return without an error does not mean that it will be committed.

        Raises ProposalDroppedError if it will never enter the log, TypeError if `data` is not bytes-like.
        """
        if not isinstance(data, bytes):
            if not isinstance(data, (bytearray, memoryview)):
                raise TypeError(f"data is {type(data).__name__}; expected a bytes-like object")
            data = bytes(data)
        if self._guard.is_closed:
            self._guard.open()
        self._propose(Entry(ENTRY_NORMAL, 0, 0, data))

    def propose_conf_change(self, change: AnyConfChange | None) -> None:
        """Propose a membership change; None, or a V2 change without steps, leaves a joint configuration.

        A leader that cannot accept it now appends an empty entry instead, and reports this in
        `Ready.refused_conf_changes`. Raises ProposalDroppedError as `propose`, ConfChangeError if an id is not in
        [0, 2^63), TypeError if `change` is no membership change or holds something of a wrong type.
        """
        if change is None:
            entry = Entry(ENTRY_CONF_CHANGE_V2)
        elif isinstance(change, ConfChange):
            check_change(change)
            entry = Entry(ENTRY_CONF_CHANGE, 0, 0, encode_conf_change(change))
        else:
            check_change(change)
            entry = Entry(ENTRY_CONF_CHANGE_V2, 0, 0, encode_conf_change_v2(change))
        if self._guard.is_closed:
            self._guard.open()
        self._propose(entry)
        if change is not None and _names_no_node(change):
            with self._guard:
                self._raft.logger.warning(
                    "%x: a proposed membership change has node_id 0, which changes nothing; name the node with "
                    "node_id=, since ConfChange.id only labels the change",
                    self._raft.id,
                )

    def _propose(self, entry: Entry) -> None:
        if len(entry.data) > self._max_entry_size:
            raise ProposalDroppedError(DropReason.TOO_LARGE)
        r = self._raft
        self._guard.is_closed = True
        try:
            dropped = roles.propose(r, r.id, [entry])
        except BaseException as error:
            self._guard.fail(error)
            raise
        self._guard.is_closed = False
        if dropped is not None:
            raise _explained(ProposalDroppedError(dropped), r)

    def apply_conf_change(self, change: AnyConfChange | None) -> ConfState:
        """Apply a committed membership change, when the application applies its entry; return the new configuration.
        Store it together with the entry's index: snapshots need it, and so does a durable state machine. Do not call
        this for a change that the application rejects; the log then has a warning, which you can ignore.

        While a received snapshot is not durable yet, the node already uses the snapshot's configuration and does not
        change it. The call still returns the configuration after this entry. Once the snapshot is durable, do not apply
        entries up to its index any more.

        Raises ConfChangeError if the change is impossible: skip the entry; the configuration is unchanged. Only a
        leader of an older version, or without validation, proposes such a change. Raises TypeError for a wrong type.
        """
        asked = ConfChangeV2() if change is None else check_change(change)
        if self._guard.is_closed:
            self._guard.open()
        r = self._raft
        r.changes_applied += 1
        if r.applied_config is not None:
            r.applied_config = membership.config_after(r, r.applied_config, asked)
            return r.applied_config.conf_state()
        config, progress = membership.next_config(r, asked)
        with self._guard:
            membership.switch_to(r, config, progress)
        return config.conf_state()

    def read_index(self, context: bytes) -> None:
        """Request a linearizable read. `Ready.read_states` returns `context` with the index that the application must
        have applied before it serves the read.

        Use each `context` only once, also after a restart. Otherwise a late response to an earlier read could be taken
        for that of a later one, and the read would be stale. A follower forwards the request to the leader. The request
        or its response may be lost, so use a time-out. Raises ReadDroppedError if the request was dropped here,
        TypeError if `context` is not bytes, ValueError if it is empty or longer than 256 bytes.
        """
        if not isinstance(context, bytes):
            raise TypeError(f"context is {type(context).__name__}; expected bytes")
        if not 0 < len(context) <= MAX_CONTEXT_BYTES:
            raise ValueError(f"context has {len(context)} bytes; expected between 1 and {MAX_CONTEXT_BYTES}")
        if self._guard.is_closed:
            self._guard.open()
        r = self._raft
        self._guard.is_closed = True
        try:
            dropped = roles.read_index(r, r.id, context)
        except BaseException as error:
            self._guard.fail(error)
            raise
        self._guard.is_closed = False
        if dropped is not None:
            raise _explained(ReadDroppedError(dropped), r)

    def campaign(self) -> CampaignRefusal | None:
        """Start an election now; return None, or the reason why it was not started."""
        if self._guard.is_closed:
            self._guard.open()
        with self._guard:
            refusal = election.hup(self._raft, False)
        return refusal

    def transfer_leader(self, target: int) -> TransferRefusal | None:
        """Transfer leadership to voter `target`. A follower forwards the request to the leader. Return None, or the
        reason why nothing was started. The transfer ends with the new leader, at the latest after one election timeout.

        Raises TypeError if `target` is no integer.
        """
        check_id(target)
        if self._guard.is_closed:
            self._guard.open()
        if not 0 < target <= MAX_INTEGER:
            return TransferRefusal.UNKNOWN
        with self._guard:
            refusal = roles.transfer_leader(self._raft, target)
        return refusal

    def forget_leader(self) -> None:
        """Make a follower forget its leader, so that it can vote at once. Use it if the application knows that the
        leader is dead. Does nothing on other nodes.

        Raises MisuseError with lease-based reads: they are only correct if followers refuse to vote for a time.
        """
        if self._guard.is_closed:
            self._guard.open()
        r = self._raft
        if r.lease_based:
            raise MisuseError("forget_leader() would break the leases that ReadOnlyLeaseBased relies on")
        with self._guard:
            roles.forget_leader(r)

    def end_lease(self) -> None:
        """Make a leader give up its lease: reads ask a quorum until one has answered heartbeats that are sent after
        this call. Use it if a member may not keep its promise, or if the clock has stood still. Does nothing on other
        nodes, and without `Config.bounded_lease`.
        """
        if self._guard.is_closed:
            self._guard.open()
        self._raft.lease.give_up()

    # -- news from the transport

    def report_unreachable(self, id: int) -> None:
        """Report that a message to `id` was not delivered. Ignored unless this node is the leader."""
        check_id(id)
        if self._guard.is_closed:
            self._guard.open()
        r = self._raft
        progress = r.tracker.find(id) if 0 < id <= MAX_INTEGER else None
        if r.role is LEADER and progress is not None:
            acks.handle_unreachable(progress)
        else:
            self._note("%x: nothing to note about %d being unreachable", id)

    def report_snapshot(self, id: int, status: SnapshotStatus) -> None:
        """Report whether the snapshot for `id` has arrived. Call it for every MsgSnap, or the leader may send that
        follower nothing more. Ignored unless this node is the leader.
        """
        check_id(id)
        if not isinstance(status, SnapshotStatus):
            raise TypeError(f"status is {status!r}; expected a SnapshotStatus")
        if self._guard.is_closed:
            self._guard.open()
        r = self._raft
        progress = r.tracker.find(id) if 0 < id <= MAX_INTEGER else None
        if r.role is LEADER and progress is not None:
            acks.handle_snapshot_status(r, progress, status is SnapshotStatus.SnapshotFailure)
        else:
            self._note("%x: nothing to note about a snapshot to %d", id)

    def _note(self, text: str, id: int) -> None:
        with self._guard:
            self._raft.logger.debug(text, self._raft.id, id)

    # -- beginnings and insight

    def bootstrap(self, peers: Sequence[Peer]) -> None:
        """Start a new cluster of `peers`. Call it once on each of them, with the same list, before any other method.

        Raises MisuseError if there are none, one is invalid or listed twice, or the Storage is not empty; TypeError if
        one is no Peer.
        """
        if self._guard.is_closed:
            self._guard.open()
        peers = list(peers)
        check_bootstrap(self._raft, peers)
        with self._guard:
            bootstrap(self._raft, peers)

    def status(self) -> Status:
        """Return a copy of the complete status. Never raises, not even after the node has failed."""
        return status_of(self._raft)

    def basic_status(self) -> BasicStatus:
        """Return the part of `status` that is fast to compute. Never raises."""
        return basic_status_of(self._raft)

    def export_state(self) -> CoreState:
        """Return a copy of the node's complete state, for `from_state`."""
        if self._guard.is_closed:
            self._guard.open()
        return export_state(self._raft, self._builder)

    @classmethod
    def from_state(cls, config: Config, state: CoreState) -> RawNode:
        """Return a node that continues from an exported `state`. `config` and its Storage must be as they were then.

        Raises MisuseError if `config` is another node's, TypeError if `state` is no CoreState.
        """
        check_config(config)
        if not isinstance(state, CoreState):
            raise TypeError(f"from_state() takes a CoreState, not {state!r}")
        if config.id != state.id:
            raise MisuseError(f"the state is node {state.id}'s, the Config node {config.id}'s")
        return cls(config, state)


def _names_no_node(change: AnyConfChange) -> bool:
    return any(one.node_id == 0 for one in change.as_v2().changes)


def _explained(error: Exception, r: Raft) -> Exception:
    """Return the error of a dropped request, with better advice if waiting for a leader may be in vain."""
    if r.leader == NONE_ID and not r.tracker.peers and r.log.last_index() == 0:
        error.args = (
            f"{error}. But this node knows no members: call bootstrap() on the founders of a new cluster, or add the "
            "node to a running one",
        )
    return error
