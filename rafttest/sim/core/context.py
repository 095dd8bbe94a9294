"""Context: the state that a simulation shares: time, random numbers, the checker, the trace and the counters.

Nodes, storage threads, clients and coverage all use the context. Only the `simulation` module depends on all of them.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from random import Random
from typing import Final, Protocol

from raftpb.enums import ENTRY_NORMAL
from raftpb.message import ConfState, Message, Snapshot, SnapshotMetadata
from rafttest.sim.core.checker import history, oracle
from rafttest.sim.core.checker.history import Limits
from rafttest.sim.core.checker.safety import Checker
from rafttest.sim.core.cluster.network import SimNetwork
from rafttest.sim.core.cluster.state_machine import Machines
from rafttest.sim.core.node_view import NodeView
from rafttest.sim.core.observer import Observer
from rafttest.sim.core.options import MAX_PROPOSAL_BYTES, Options
from rafttest.sim.core.schedule import Schedule


class ClientCalls(Protocol):
    """The callbacks through which a node notifies the simulated clients."""

    def confirm(self, node: NodeView, context: bytes, index: int) -> None:
        """Let `node` answer the read `context` once it has applied everything up to `index`."""
        ...

    def serve(self, node: NodeView) -> None:
        """Answer the reads on `node` whose read index has now been applied."""
        ...

    def acknowledge(self, data: bytes) -> None:
        """Acknowledge a write: the node that received the proposal `data` has applied it."""
        ...


class Context:
    """The shared state of one simulation. A subclass owns the nodes, and sets `clients` and `network`."""

    clients: ClientCalls
    network: SimNetwork

    def __init__(self, options: Options) -> None:
        founders = ConfState(tuple(range(1, options.voters + 1)))
        state = history.digest_after(b"", 0, 0, ENTRY_NORMAL, b"")
        self.start: Final = Snapshot(state, SnapshotMetadata(founders, 2, 1))
        self.options = options
        self.random = Random(options.seed + (1 << 64))
        self.schedule = Schedule()
        limits = Limits(
            options.max_size_per_msg,
            options.max_uncommitted_entries_size + MAX_PROPOSAL_BYTES,
            options.max_pending_reads,
            options.max_inflight_msgs,
            options.election_tick,
        )
        self.checker = Checker(self.start, limits, options.lease_reads)
        self.machines = Machines()
        self.is_calm = False
        """True once fault injection has ended."""
        self.healed = 0
        """The virtual time at which fault injection ended."""
        self.is_led = False
        """True if faults are over and all members follow one leader."""
        self.has_suspicion = False
        """True if some node suspects that a log has lost entries."""
        self.counts: dict[str, int] = {}
        self.events = 0
        self._hash = hashlib.blake2b(digest_size=16)
        self.recent: list[str] = []
        self.keeps_all = False
        self.observer: Observer | None = None

    @property
    def nodes(self) -> Mapping[int, NodeView]:
        """All nodes, in ID order."""
        raise NotImplementedError

    def up(self) -> Sequence[NodeView]:
        """Return the running nodes, in ID order."""
        raise NotImplementedError

    def count(self, what: str, many: int = 1) -> None:
        """Count a coverage point."""
        self.counts[what] = self.counts.get(what, 0) + many

    def note(self, text: str, m: Message | None = None) -> None:
        """Add an event to the trace. `m` is the message that the event concerns, if any."""
        if self.observer is not None:
            self.observer.noted(text, m)
        self.events += 1
        line = f"{self.schedule.now} {text}\n"
        self._hash.update(line.encode())
        self.recent.append(line)
        if len(self.recent) > 400 and not self.keeps_all:
            del self.recent[:200]

    def trace_hash(self) -> str:
        return self._hash.hexdigest()

    def members(self) -> list[int]:
        """Return the member IDs of the last committed configuration."""
        return oracle.members_of(self.checker.conf)

    def send(self, m: Message) -> None:
        if self.observer is not None:
            self.observer.sent(m)
        self.network.send(m)


def describe(m: Message) -> str:
    """Format a message on one line, for the trace."""
    snapshot = "" if m.snapshot is None else f" snapshot={m.snapshot.metadata.index}"
    return (
        f"{m.type.name} {m.from_}->{m.to} term={m.term} at=({m.log_term},{m.index}) entries={len(m.entries)} "
        f"commit={m.commit} reject={int(m.reject)} hint={m.reject_hint} context={m.context.hex()}{snapshot}"
    )
