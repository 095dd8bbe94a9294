"""Status: the state of a node, copied at the time of the call.

Source: etcd status.go.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import final

from pyraft.core.anomalies import Anomalies
from pyraft.core.ready import SoftState
from pyraft.core.rules.raft import Raft
from pyraft.core.tracker.configuration import Configuration
from pyraft.core.tracker.progress import Progress
from pyraft.core.types import LEADER, u64
from raftpb.message import HardState


@dataclass(kw_only=True, slots=True)
class BasicStatus:
    """The part of the status that is fast to compute."""

    id: u64
    """This node's id."""
    hard_state: HardState
    """The current term, vote and commit index, which may not be durable yet."""
    soft_state: SoftState
    """The known leader and this node's role."""
    applied: u64
    """Highest index that the application has acknowledged as applied."""
    last_index: u64
    """Highest index in the log, durable or not."""
    lead_transferee: u64
    """The target of this leader's leadership transfer, or 0 if there is none."""
    is_member: bool
    """True if the applied configuration lists this node."""
    is_learner: bool
    """True if the applied configuration lists this node as a learner."""
    committed_in_term: bool
    """True once an entry of the current term is committed. Until then, a leader cannot answer linearizable reads."""
    pending_reads: u64
    """The number of reads that wait for a quorum's confirmation, or for the first commit of the term."""
    uncommitted_size: u64
    """Payload bytes that this leader has appended and that are not applied yet."""
    randomized_election_timeout: u64
    """Ticks without a message from a leader after which this node campaigns."""
    anomalies: Anomalies
    """Counts of events that do not happen in a healthy group."""

    @property
    def term(self) -> u64:
        """The highest term seen."""
        return self.hard_state.term

    @property
    def commit(self) -> u64:
        """The commit index."""
        return self.hard_state.commit

    @property
    def log_loss_suspected(self) -> str:
        """Why this node seems to have lost entries that it once acknowledged, or empty if nothing suggests that."""
        return self.anomalies.log_loss_suspected

    @property
    def foreign_log_suspected(self) -> str:
        """Why a leader's log seems to contradict this node's committed entries, or empty if nothing suggests that."""
        return self.anomalies.foreign_log_suspected

    @property
    def term_jump(self) -> bool:
        """True if a message was refused because it would have raised the term by more than 2^32."""
        return self.anomalies.term_jump


@final
@dataclass(kw_only=True, slots=True)
class Status(BasicStatus):
    """A node's complete status, including the members and, on a leader, each member's replication progress."""

    config: Configuration
    """The applied configuration."""
    progress: dict[int, Progress]
    """On a leader, a copy of each member's Progress, including its own, in order of id. Empty on other nodes."""
    quorum_recently_active: bool
    """True if this node leads and a quorum has responded since the last CheckQuorum round."""

    def to_json(self) -> str:
        """Return the status as a JSON string, in the format of etcd/raft's `Status.MarshalJSON`.

        Node ids are hexadecimal, and all other numbers are decimal.
        """
        return json.dumps(
            {
                "id": f"{self.id:x}",
                "term": self.hard_state.term,
                "vote": f"{self.hard_state.vote:x}",
                "commit": self.hard_state.commit,
                "lead": f"{self.soft_state.leader:x}",
                "raftState": str(self.soft_state.role),
                "applied": self.applied,
                "progress": {
                    f"{member:x}": {"match": one.match, "next": one.next, "state": str(one.state)}
                    for member, one in self.progress.items()
                },
                "leadtransferee": f"{self.lead_transferee:x}",
            },
            separators=(",", ":"),
        )


def basic_status_of(r: Raft) -> BasicStatus:
    """Return the BasicStatus of `r`."""
    return BasicStatus(
        id=r.id,
        hard_state=HardState(r.term, r.vote, r.log.committed),
        soft_state=SoftState(r.leader, r.role),
        applied=r.log.applied,
        last_index=r.log.last_index(),
        lead_transferee=r.lead_transferee,
        is_member=r.is_voter or r.is_learner,
        is_learner=r.is_learner,
        committed_in_term=_committed_in_term(r),
        pending_reads=len(r.reads) + len(r.postponed_reads),
        uncommitted_size=r.quota.size,
        randomized_election_timeout=r.randomized_election_timeout,
        anomalies=r.anomalies.clone(),
    )


def _committed_in_term(r: Raft) -> bool:
    try:
        return r.has_committed_in_term()
    except Exception:  # the status must be available even if the Storage fails
        return False


def status_of(r: Raft) -> Status:
    """Return the complete Status of `r`."""
    basic = basic_status_of(r)
    leads = r.role is LEADER
    return Status(
        id=basic.id,
        hard_state=basic.hard_state,
        soft_state=basic.soft_state,
        applied=basic.applied,
        last_index=basic.last_index,
        lead_transferee=basic.lead_transferee,
        is_member=basic.is_member,
        is_learner=basic.is_learner,
        committed_in_term=basic.committed_in_term,
        pending_reads=basic.pending_reads,
        uncommitted_size=basic.uncommitted_size,
        randomized_election_timeout=basic.randomized_election_timeout,
        anomalies=basic.anomalies,
        config=r.tracker.config,
        progress={one.id: one.clone() for one in r.tracker.peers} if leads else {},
        quorum_recently_active=leads and r.tracker.quorum_active(),
    )
