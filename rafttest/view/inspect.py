"""Inspector: reads the state of a node from its core and its storage, and changes neither."""

from __future__ import annotations

from pyraft import NO_LIMIT, NodeFailedError, RawNode, Role, Storage
from pyraft.core.rules.raft import Raft
from pyraft.core.unstable import Unstable
from raftpb.message import Entry
from rafttest.view.log import SharedLog
from rafttest.view.timeline import Follower, NodeState


class Inspector:
    """Reads the states of nodes for a timeline. While a node's log is unchanged, the same log object is reused."""

    def __init__(self) -> None:
        self._logs: dict[int, SharedLog] = {}

    def see(self, id: int, raw: RawNode, storage: Storage, applied: int, conf: str) -> NodeState:
        """Read the state of a running node. A node whose core has failed permanently is shown as down.

        `applied` is the application's applied index, which may be ahead of the core's. `conf` is the last known
        configuration, used if the core has failed.
        """
        try:
            core = core_of(raw)
        except NodeFailedError:
            return self.see_disk(id, storage, conf)
        tail = core.log.unstable
        first = tail.snapshot.metadata.index + 1 if tail.snapshot is not None else storage.first_index()
        return state_of(core, self._log(id, first, tail, storage), applied)

    def see_disk(self, id: int, storage: Storage, conf: str) -> NodeState:
        """Read the state of a node that is down."""
        promise, first, last = storage.initial_state()[0], storage.first_index(), storage.last_index()
        self._logs.pop(id, None)
        return NodeState(
            is_up=False,
            role=Role.StateFollower,
            term=promise.term,
            vote=promise.vote,
            leader=0,
            commit=promise.commit,
            applied=storage.snapshot().metadata.index,
            stable=last,
            log=SharedLog(first, storage.entries(first, last + 1, NO_LIMIT) if last >= first else ()),
            conf=conf,
        )

    def _log(self, id: int, first: int, tail: Unstable, storage: Storage) -> SharedLog:
        """Return the node's log, reading only what changed: if an entry is unchanged, so are all entries before it."""
        end = min(tail.base, storage.last_index() + 1)

        def entries(lo: int, hi: int) -> list[Entry]:
            below = storage.entries(lo, min(hi, end), NO_LIMIT) if lo < min(hi, end) else []
            return [*below, *tail.entries[max(0, lo - tail.base) : max(0, hi - tail.base)]]

        log = self._logs.get(id)
        if log is None or not log.first <= first <= log.last + 1:
            log = SharedLog(first)
        log = log.compacted(first)
        same = min(log.last, tail.last)
        while same >= first and entries(same, same + 1) != [log.entry(same)]:
            same -= 1
        if not same == log.last == tail.last:
            log = log.then(max(same + 1, first), entries(max(same + 1, first), tail.last + 1))
        self._logs[id] = log
        return log


def core_of(raw: RawNode) -> Raft:
    """Return a node's live state, or raise NodeFailedError. `export_state` would copy all its waiting messages."""
    raw._guard.check()
    return raw._raft


def state_of(core: Raft, log: SharedLog, applied: int = 0) -> NodeState:
    """Build a running node's `NodeState` from its core state and log."""
    return NodeState(
        is_up=True,
        role=core.role,
        term=core.term,
        vote=core.vote,
        leader=core.leader,
        commit=core.log.committed,
        applied=max(core.log.applied, applied),
        stable=core.log.unstable.offset - 1,
        log=log,
        conf=str(core.tracker.config),
        followers=_followers(core),
    )


def _followers(core: Raft) -> tuple[Follower, ...]:
    if core.role is not Role.StateLeader:
        return ()
    return tuple(
        Follower(id=one.id, match=one.match, next=one.next, state=str(one.state).removeprefix("State"))
        for one in core.tracker.peers
        if one.id != core.id
    )
