"""The state tracer turns the core's protocol steps into `TraceEvent`s for `Config.trace_logger`.

The core calls it at the same places and in the same order as etcd/raft calls its tracer. Each call is one line, and
this module decides what the event contains. Invariants: tracing changes no state, and a node without a trace logger has
no tracer.

These quirks are kept so that traces match etcd/raft's specification:
  - pre-candidacy and pre-votes are not reported, and a sent snapshot counts as an append of the whole log it covers;
  - InitState is reported before the node has read its state, and ApplyConfChange before the change takes effect;
  - Replicate is reported once for each normal entry, before any of them is in the log;
  - Commit is reported for each attempt to commit, even an unsuccessful one;
  - a sent MsgApp is reported with the sender's own Progress, not the follower's.

Source: etcd state_trace.go.
"""

from __future__ import annotations

from typing import Final, Protocol, final

from pyraft.core.log import RaftLog
from pyraft.core.trace_logger import TracedConfChange, TracedMessage, TraceEvent, TraceLogger
from pyraft.core.tracker.configuration import Configuration
from pyraft.core.tracker.tracker import ProgressTracker
from pyraft.core.types import Role, u64
from raftpb.confchange import ConfChangeV2
from raftpb.enums import (
    ADD_LEARNER_NODE,
    ADD_NODE,
    ENTRY_NORMAL,
    MSG_APP,
    MSG_APP_RESP,
    MSG_HEARTBEAT,
    MSG_HEARTBEAT_RESP,
    MSG_SNAP,
    MSG_VOTE,
    MSG_VOTE_RESP,
    REMOVE_NODE,
    ConfChangeType,
    MessageType,
)
from raftpb.message import Entry, Message

_MESSAGES: Final[dict[MessageType, str]] = {
    MSG_APP: "AppendEntriesRequest",
    MSG_HEARTBEAT: "AppendEntriesRequest",
    MSG_SNAP: "AppendEntriesRequest",
    MSG_APP_RESP: "AppendEntriesResponse",
    MSG_HEARTBEAT_RESP: "AppendEntriesResponse",
    MSG_VOTE: "RequestVoteRequest",
    MSG_VOTE_RESP: "RequestVoteResponse",
}
"""The TLA+ specification's name for each message type. Other types are not traced."""

_ACTIONS: Final[dict[ConfChangeType, str]] = {
    ADD_NODE: "AddNewServer",
    REMOVE_NODE: "RemoveServer",
    ADD_LEARNER_NODE: "AddLearner",
}

_NOBODY: Final = Configuration()


class Traced(Protocol):
    """The fields of a node that the tracer reads: the part of `core.raft.Raft` that the specification knows."""

    @property
    def id(self) -> u64: ...

    @property
    def term(self) -> u64: ...

    @property
    def vote(self) -> u64: ...

    @property
    def role(self) -> Role: ...

    @property
    def log(self) -> RaftLog: ...

    @property
    def tracker(self) -> ProgressTracker: ...


@final
class StateTracer:
    """Reports one node's protocol steps to `logger`, with one method per kind of step. Logger errors propagate."""

    def __init__(self, logger: TraceLogger) -> None:
        self.logger = logger

    def init_state(self, r: Traced) -> None:
        """Report the start of a node, before it has loaded its hard state and configuration."""
        self._tell(r, "InitState")

    def ready(self, r: Traced) -> None:
        """Report that a Ready was handed out."""
        self._tell(r, "Ready")

    def commit(self, r: Traced) -> None:
        """Report that a leader has tried to commit."""
        self._tell(r, "Commit")

    def replicate(self, r: Traced, entries: list[Entry]) -> None:
        """Report the normal entries that a leader is about to append."""
        for entry in entries:
            if entry.type is ENTRY_NORMAL:
                self._tell(r, "Replicate")

    def become_follower(self, r: Traced) -> None:
        """Report that the node has become a follower."""
        self._tell(r, "BecomeFollower")

    def become_candidate(self, r: Traced) -> None:
        """Report that the node has become a candidate."""
        self._tell(r, "BecomeCandidate")

    def become_leader(self, r: Traced) -> None:
        """Report that the node has become leader; its log does not have the empty entry of the term yet."""
        self._tell(r, "BecomeLeader")

    def change_conf(self, r: Traced, change: ConfChangeV2) -> None:
        """Report a membership change that a leader is about to append, if it adds or removes a voter or a learner."""
        changes = tuple([(one.node_id, _ACTIONS[one.type]) for one in change.changes if one.type in _ACTIONS])
        if changes:
            self._tell(r, "ChangeConf", conf_change=TracedConfChange(changes=changes))

    def apply_conf_change(self, r: Traced, config: Configuration) -> None:
        """Report that `config` is about to take effect. If it comes from a snapshot, the old one is reported as
        empty.
        """
        current = r.tracker.config if r.log.unstable.snapshot is None else _NOBODY
        self._tell(r, "ApplyConfChange", current, conf_change=TracedConfChange(new_voters=config.voters))

    def send(self, r: Traced, m: Message) -> None:
        """Report a message that is queued for sending. It may still have to wait for a disk write."""
        kind = _MESSAGES.get(m.type)
        if kind is None:
            return
        own = r.tracker.find(m.from_) if m.type is MSG_APP else None
        if own is None:
            self._tell(r, "Send" + kind, message=m)
        else:
            self._tell(r, "Send" + kind, message=m, match=own.match, next=own.next)

    def receive(self, r: Traced, m: Message) -> None:
        """Report a received message, possibly from this node itself, before it is handled."""
        kind = _MESSAGES.get(m.type)
        if kind is not None:
            self._tell(r, "Receive" + kind, message=m)

    def _tell(
        self,
        r: Traced,
        name: str,
        config: Configuration | None = None,
        *,
        message: Message | None = None,
        conf_change: TracedConfChange | None = None,
        match: int | None = None,
        next: int | None = None,
    ) -> None:
        if config is None:
            config = r.tracker.config
        self.logger.trace_event(
            TraceEvent(
                name=name,
                node_id=r.id,
                term=r.term,
                vote=r.vote,
                commit=r.log.committed,
                role=str(r.role),
                last_index=r.log.last_index(),
                voters=config.voters,
                voters_outgoing=config.voters_outgoing,
                message=None if message is None else _traced(message),
                conf_change=conf_change,
                match=match,
                next=next,
            )
        )


def _traced(m: Message) -> TracedMessage:
    is_snapshot = m.type is MSG_SNAP
    snapshot_index = 0 if m.snapshot is None else m.snapshot.metadata.index
    return TracedMessage(
        type=str(m.type),
        term=m.term,
        from_=m.from_,
        to=m.to,
        entries=snapshot_index if is_snapshot else len(m.entries),
        log_term=0 if is_snapshot else m.log_term,
        index=0 if is_snapshot else m.index,
        commit=m.commit,
        vote=m.vote,
        reject=m.reject,
        reject_hint=m.reject_hint,
    )
