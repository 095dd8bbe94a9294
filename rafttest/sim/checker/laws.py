"""The names of the laws, and what each demands. A `Violation` has one of these names.

S laws always hold. D laws are about disk faults, and N laws about network faults. L laws hold after all faults have
ended.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

LAWS: Final[Mapping[str, str]] = {
    "S1": "a term has at most one leader, and only this node sends messages as its leader",
    "S2": "a node votes for one candidate in a term, also after a crash",
    "S3": "votes, vote requests and acknowledgements are sent only after their data is durable",
    "S4": "terms do not decrease, in memory and on disk",
    "S5": "the stored vote of a term does not change",
    "S6": "entries with the same index and term are equal, and so are all entries before them",
    "S7": "a leader only appends to its log",
    "S8": "a leader has all entries that were committed in earlier terms",
    "S9": "all nodes apply the same entries in order, without gaps or repetitions; snapshots have the same state",
    "S10": "a leader commits up to an entry of its term that a quorum has on disk; others commit what is committed",
    "S11": "committed entries are not lost, and each quorum has a node with them",
    "S12": "applied <= commit <= last; commit and applied do not decrease",
    "S13": "the sender's state allows each message; MsgTimeoutNow goes only to up-to-date nodes",
    "S14": "configurations are valid and follow from the log; quorums of neighbouring configurations intersect",
    "S15": "learners and nodes that are not members do not campaign, and do not count in quorums",
    "S16": "reads are not stale; each is answered once, and not after the node that asked has restarted",
    "S17": "lease-based reads are not stale either, while clocks differ within the bound",
    "S18": "the results that clients see are linearizable for each key",
    "S19": "a request takes effect once; a proposal is in the log at most as often as leaders received it",
    "S20": "acknowledged writes are kept",
    "S21": "nodes apply only what was proposed",
    "S22": "a seed gives the same history in every process",
    "S23": "limits hold: uncommitted bytes, messages in flight, message sizes, waiting reads",
    "S24": "only declared errors are raised, and a refused call changes nothing",
    "S25": "what a leader records about followers is true, and match does not decrease",
    "D5": "a node with a damaged log does not start",
    "D8": "a node does nothing more after its disk has failed",
    "N11": "a message that was damaged in the network reaches no node",
    "L1": "there is a leader that all nodes know, within 20 election timeouts",
    "L2": "ten new writes are applied on all nodes within 10 election timeouts",
    "L3": "no membership change is unfinished",
    "L4": "all nodes have applied the same entries",
    "L5": "the leader replicates to all nodes without pause",
    "L6": "all reads are answered or aborted",
    "L7": "a transfer of leadership ends within one election timeout",
    "L8": "the leader changes at most once in 50 more, even if nodes return, were removed or are half cut off",
    "L9": "an idle cluster appends no entries, and sends no snapshots and few messages",
    "L10": "with one link cut, or a leader cut from all but one, a leader that reaches a majority exists and stays",
    "L11": "a cluster recovers unless a quorum that it needs is lost for ever",
}
