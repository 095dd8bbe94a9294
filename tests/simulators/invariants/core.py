"""The name and definition of each invariant. A `Violation` carries one of these names.

S invariants (safety) always hold. D invariants concern disk faults, and N invariants network faults. L invariants
(liveness) hold after all faults have ended.

Most are checked at each call, message, Ready, write or answer that could break them. S11's quorums are checked every 64
calls, and not for a node that has a committed change left to apply; S23's windows and sums and S25 every 16
acknowledgements; S24 at each exception and every eighth refusal; S18 and S20 at the end; S22 by two runs. L8 and L9 are
watched for 50 election timeouts in a quarter of the seeds, and for 5 in the others.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

INVARIANTS: Final[Mapping[str, str]] = {
    "S1": "A term has at most one leader, and only this node sends messages as its leader.",
    "S2": "A node votes for at most one candidate in a term, even if it crashes in between.",
    "S3": "A node sends a vote, a vote request or an acknowledgement only after the state behind it is on disk.",
    "S4": "A node's term never decreases, either in memory or on disk.",
    "S5": "Once a node has stored its vote for a term, that vote does not change.",
    "S6": "If two logs have an entry with the same index and term, they are identical up to and including that entry.",
    "S7": "A leader only appends to its log.",
    "S8": "A leader has all entries that were committed in earlier terms.",
    "S9": "All nodes apply the same entries in the same order, without gaps or repetitions. A snapshot contains the "
    "same state that applying the entries produces.",
    "S10": "A leader advances its commit index only to an entry of its own term that a quorum has on disk. Other "
    "nodes commit only entries that a leader has committed.",
    "S11": "Committed entries are never lost, and every quorum includes a node that has them.",
    "S12": "The applied index never exceeds the commit index, which never exceeds the last log index. The applied "
    "index and the commit index never decrease.",
    "S13": "Every message is consistent with the state of its sender. `MsgTimeoutNow` is sent only to nodes whose log "
    "is up to date.",
    "S14": "Every membership configuration is valid and follows from the log. The quorums of consecutive "
    "configurations overlap.",
    "S15": "Learners and nodes that are not members do not campaign, and do not count in quorums.",
    "S16": "Reads are never stale. Each read is answered at most once, not before its index is applied, and never "
    "after the requesting node has restarted.",
    "S17": "Lease reads are never stale as long as clock drift stays within the allowed bound.",
    "S18": "The results that clients see are linearizable for each key.",
    "S19": "A request takes effect at most once. A proposal appears in the log at most as often as leaders received "
    "it.",
    "S20": "Acknowledged writes are never lost.",
    "S21": "Nodes apply only what was proposed.",
    "S22": "The same seed produces the same events in every process.",
    "S23": "Nodes respect the limits on uncommitted bytes, messages in flight, message sizes and pending reads.",
    "S24": "The core raises only documented errors, and a call that it refuses changes nothing.",
    "S25": "A leader's record of each follower's progress is correct, and the follower's match index never decreases.",
    "S26": "A node never campaigns for a term above 1 of which it holds an entry.",
    "S27": "The Ready that first reports the commit of a membership change has `must_sync`.",
    "D5": "A node with a damaged log does not start.",
    "D8": "A node does nothing more after its disk has failed.",
    "N11": "A message that was damaged in the network reaches no node.",
    "L1": "Within 20 election timeouts, there is a leader that all nodes know of.",
    "L2": "Ten new writes are applied on all nodes within 10 election timeouts.",
    "L3": "Every membership change has finished.",
    "L4": "All nodes have applied the same entries.",
    "L5": "The leader replicates to every node, and replication is not paused for any of them.",
    "L6": "All reads are answered or aborted.",
    "L7": "A transfer of leadership ends within one election timeout.",
    "L8": "During a further 50 election timeouts, the leader changes at most once. This holds even if nodes rejoin, "
    "have been removed or are partly disconnected.",
    "L9": "An idle cluster appends no entries, sends no snapshots and sends only a few messages.",
    "L10": "If one link is cut, or the leader can reach only one other node, the cluster settles on a leader that can "
    "reach a majority.",
    "L11": "A cluster recovers unless it has permanently lost a quorum that it needs.",
}
