"""The invariants of the host simulator, by name.

Names that start with S are shared with the core simulator (`rafttest.sim`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

INVARIANTS: Final[Mapping[str, str]] = {
    "S1": "A term has at most one leader.",
    "S6": "If two logs have an entry with the same index and term, they are identical up to and including that entry.",
    "S11": "Committed entries are not lost.",
    "S22": "The same seed produces the same events in every process.",
    "H1": "All members apply the same requests in the same order, with the same replies.",
    "H2": "No request is applied twice.",
    "H3": "A read shows everything that was applied on any node before the read began.",
    "H4": "A caller receives the reply to its own request, and never the reply to another request.",
    "H5": "The context that identifies a read request is never reused, even after a restart.",
    "H6": "A request that was reported as definitely refused is never applied.",
    "H7": "Members with equal applied indexes have equal states.",
    "H8": "A host fails only if its disk or its application fails. No unhandled exception reaches the event loop.",
    "H9": "A node that cannot serve requests reports the reason.",
    "H10": "After the faults, every node serves again, and every member has all acknowledged writes.",
    "H11": "The results that clients see are linearizable.",
    "H12": "A node that was started by mistake neither follows a leader nor gains followers.",
    "H13": "The snapshot that a log refers to is complete, no matter how the process ended.",
    "H14": "The host does not use a durable state machine while that machine's state is being written.",
    "H15": "Every call ends in time with a result or a documented error, even if it is cancelled.",
    "H16": "While a minority of nodes is still down, every group elects a leader and serves requests. The first "
    "request is made through a `Client`.",
    "H17": "Nothing uses the state machine of a closed group.",
    "H18": "After `close`, a host leaves no task, thread, lock or open port behind, and uses no files.",
    "H19": "Calls to `leader_started` and `leader_stopped` alternate, and a stopped group never acts as the leader.",
    "H23": "If `status --check` passes without its probe after the faults have ended, every group with three or more "
    "voters keeps serving when one voter is killed. Beside silently cut links, `Group.probe` passes only if, without "
    "any one voter, another still reaches a quorum.",
    "H24": "`status --check` passes for healthy groups of any size.",
    "H25": "Logs, snapshots, sessions and queues stay within their configured limits, even across restarts and on "
    "idle nodes.",
    "H26": "A host never transfers leadership to a node that lags behind or is still replaying its log.",
    "H27": "An application never serves state whose version it does not support.",
    "H28": "A leader answers a read from its lease only while no later term has a leader. Every voter, including one "
    "that is being removed, must promise to withhold its vote for at least as long as the leader does.",
    "H29": "After installing a snapshot, a node has the state and the membership as of the snapshot's index. It has "
    "told its listener about those members, and uses them as its peers.",
    "H30": "A durable state names its node's data directory and its group as its owner, from the moment that it is "
    "installed or saved. Without an owner, it would be accepted next to the log of another cluster.",
    "H31": "While an `async def apply` waits, nothing reads, captures or replaces its state, asks for its digest, or "
    "calls `apply` again. The call is never cancelled.",
    "H32": "A leader never answers a read with `quorum=True` from its lease.",
    "H33": "While the `async def apply` of a leader does not return, the group serves a `Client`, provided that "
    "another voter applies entries.",
    "H34": "Initial members that start with empty directories, even a majority of them, acknowledge no write and "
    "answer no read, provided that each group has one that is not emptied. So no acknowledged write is lost or denied.",
    "H35": "Unless a `StateMachine` sets `encodes_while_applying`, its state does not change between `capture` and the "
    "call of the function that `capture` returned.",
}
