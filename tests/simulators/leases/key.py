"""Computes a canonical key for a search state, so that equivalent states are explored only once.

Two states are equivalent if the invariant gives the same result for everything that follows from them. So ticks are
relative to now, read numbers are relative to the latest, and nodes are renumbered by their state instead of their ID.
Fields that only count or report are omitted. Failing to merge two equivalent states costs time, but never correctness.
"""

from __future__ import annotations

import hashlib

from pyraft import CoreState, Role
from raftpb.enums import MSG_HEARTBEAT, MSG_HEARTBEAT_RESP
from raftpb.message import Message
from tests.simulators.leases.clock import NODES
from tests.simulators.leases.group import GroupState, Part, Setting, decoded


def key(setting: Setting, state: GroupState) -> bytes:
    """Return a 16-byte key that two states share only if they are equivalent."""
    cores = [part.core for part in state.parts]
    order = sorted(range(NODES), key=lambda node: _rank(setting, cores[node], node))
    names = [0] * (NODES + 1)
    for position, node in enumerate(order, start=1):
        names[node + 1] = position
    renamed = tuple(names)
    content = (
        [_describe(state.parts[node], renamed) for node in order],
        sorted([_message(decoded(data), cores, names) for data in state.wire]),
        [[state.clock[a][b] for b in order] for a in order],
        tuple(state.budget),
    )
    return hashlib.blake2b(repr(content).encode(), digest_size=16).digest()


def _rank(setting: Setting, core: CoreState, node: int) -> tuple[object, ...]:
    """Return the sort key for renumbering a node. If the nodes have different options, they keep their order."""
    return (
        0 if setting.is_alike else node,
        -core.term,
        int(core.role),
        core.promise.ticks_left,
        core.election_elapsed,
        core.log.committed,
        core.vote != 0,
        len(core.tracker.progress),
    )


def _describe(part: Part, names: tuple[int, ...]) -> str:
    """Describe `part` with the nodes renumbered by `names`. This is cached, since most parts outlive an event."""
    text = part.described.get(names)
    if text is None:
        text = part.described[names] = repr(_node(part.core, names))
    return text


def _node(core: CoreState, names: tuple[int, ...]) -> tuple[object, ...]:
    """Return the relevant state of a node, with IDs renumbered and ticks relative to now."""
    leads = core.role is Role.StateLeader
    lease = max(0, core.lease.until - core.ticks) if leads else 0
    return (
        core.term,
        names[core.vote],
        int(core.role),
        names[core.leader],
        core.election_elapsed,
        core.heartbeat_elapsed if leads else 0,
        core.promise.ticks_left,
        lease,
        core.lease.is_transferred,
        names[core.lead_transferee],
        tuple([(core.reads.last - one.number, core.ticks - one.sent_at) for one in core.lease.rounds]),
        (core.log.committed, core.log.unstable.base, tuple([entry.term for entry in core.log.unstable.entries])),
        sorted([(names[id], granted) for id, granted in core.tracker.votes]),
        _acked(core, names) if leads else (),
        core.reads.last - core.reads.confirmed,
        len(core.reads.pending),
        len(core.postponed_reads),
        sorted(
            [
                (
                    names[one.id],
                    one.match,
                    one.next,
                    int(one.state),
                    one.recent_active,
                    one.flow_paused,
                    one.sent_commit,
                )
                for one in core.tracker.progress
            ]
        )
        if leads
        else (),
        core.tracker.config.voters,
    )


def _acked(core: CoreState, names: tuple[int, ...]) -> list[tuple[int, int]]:
    """Return (node, relative read number) for each acknowledgement of a read that no quorum has confirmed yet."""
    return sorted(
        [
            (names[id], core.reads.last - number)
            for id, number in core.reads.acked.items()
            if number > core.reads.confirmed
        ]
    )


def _message(m: Message, cores: list[CoreState], names: list[int]) -> tuple[object, ...]:
    context: object = m.context
    if m.context and (m.type is MSG_HEARTBEAT or m.type is MSG_HEARTBEAT_RESP):
        leader = cores[(m.from_ if m.type is MSG_HEARTBEAT else m.to) - 1]
        if leader.role is Role.StateLeader and leader.term == m.term:
            context = leader.reads.last - int.from_bytes(m.context, "little")
        else:
            context = "old"
    return (
        int(m.type),
        names[m.to],
        names[m.from_],
        m.term,
        m.log_term,
        m.index,
        m.commit,
        m.reject,
        m.reject_hint,
        str(context),
        tuple([entry.term for entry in m.entries]),
    )
