"""The names of the laws of simulated hosts, and what each demands.

The S laws are those of the core (`rafttest.sim`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

LAWS: Final[Mapping[str, str]] = {
    "S1": "a term has at most one leader",
    "S6": "entries with the same index and term are equal, and so are all entries before them",
    "S11": "committed entries are not lost",
    "S22": "a seed gives the same history in every process",
    "H1": "all members apply the same requests in the same order, with the same replies",
    "H2": "a request is applied once",
    "H3": "a read shows everything that was applied on any node before the read began",
    "H4": "an answer is the reply to the request of its caller, and to no other request",
    "H5": "no context of a read is used twice, not even by a later process",
    "H6": "a request that was refused for good is never applied",
    "H7": "members with equal applied indexes have equal states",
    "H8": "a host fails only if its disk or its application fails, and no exception is left to the event loop",
    "H9": "a node that does not serve gives the reason",
    "H10": "after the faults, every node serves again, and every member has all acknowledged writes",
    "H11": "the results that clients see are linearizable",
    "H12": "a node that was started by mistake follows no other node, and no other node follows it",
    "H13": "the snapshot that a log names is complete, however the process ended",
    "H14": "while the state of a durable state machine is written, the host does not use it",
    "H15": "every call ends in time, with a result or with an error that it documents, also if it is cancelled",
    "H16": "while a minority is still down, every group finds a leader and serves, first through a `Client`",
    "H17": "nothing uses the state machine of a closed group",
    "H18": "after `close` no task, thread, lock or port is left, and no file is used",
    "H19": "`leader_started` and `leader_stopped` alternate, and a group that has stopped does not lead",
    "H23": "if `status --check` passes, any one node may be stopped, and every group of three or more voters serves",
    "H24": "`status --check` passes for healthy groups of any size",
    "H25": "logs, snapshots, sessions and queues stay within the options, across restarts and on idle nodes",
    "H26": "a host hands leadership to no node that still replays or lags",
    "H27": "no program serves a state of a version that it does not know",
    "H28": "a leader answers by lease only while no later term has a leader, and every voter, also an outgoing one, "
    "promises as long as the leader does",
    "H29": "after an installed snapshot a node has the state and the members of that index, its listener has heard of "
    "these members, and they are its peers",
}
