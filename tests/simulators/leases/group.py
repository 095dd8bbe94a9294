"""The lease search's model: three real nodes, the messages between them, and every event that may come next.

A state is an immutable value. An event rebuilds the affected node from its part of the state, runs it until it is idle,
writing and sending each Ready at once, and exports the new part. Messages are kept as a set of byte strings: a message
that is never delivered is lost, and a delivered one may be kept as a duplicate. Appends are always dropped: elections
and leases need none, and a heartbeat also starts a follower's lease promise.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from pyraft import Config, CoreState, MemoryStorage, MisuseError, NullLogger, RawNode, Role, StepError
from pyraft.core.types import NO_LIMIT
from raftpb import decode_message, encode_message
from raftpb.enums import MSG_APP
from raftpb.message import ConfState, Entry, HardState, Message, Snapshot
from tests.simulators.leases import clock
from tests.simulators.leases.clock import NODES, Clock

IDS: Final = tuple(range(1, NODES + 1))


class _Latest:
    """A random source that always gives the longest election timeout. The `campaign` event models shorter ones."""

    def randrange(self, stop: int, /) -> int:
        return stop - 1


_RANDOM: Final = _Latest()
_LOGGER: Final = NullLogger()


@functools.cache
def decoded(data: bytes) -> Message:
    """Decode a message. The result is cached because many states share the same messages."""
    return decode_message(data)


class Part:
    """One node's part of a search state: its core and its disk.

    `described` caches the core's text in a state key, for each renaming of the nodes.
    """

    __slots__ = ("core", "described", "entries", "hard_state")

    def __init__(self, core: CoreState, hard_state: HardState, entries: tuple[Entry, ...]) -> None:
        self.core = core
        self.hard_state = hard_state
        self.entries = entries
        self.described: dict[tuple[int, ...], str] = {}


class Budget(NamedTuple):
    """Number of times that each event may still happen."""

    campaigns: int
    restarts: int
    transfers: int
    forgets: int
    copies: int
    reads: int


class GroupState(NamedTuple):
    """The state of the group at one moment. `wire` holds the encoded messages in flight, sorted."""

    parts: tuple[Part, ...]
    wire: tuple[bytes, ...]
    clock: Clock
    budget: Budget


class StoredState:
    """A node's Storage. It delegates to `memory`, which is replaced for each event."""

    def __init__(self) -> None:
        self.memory = MemoryStorage()

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self.memory.initial_state()

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        return self.memory.entries(lo, hi, max_size)

    def term(self, index: int, /) -> int:
        return self.memory.term(index)

    def first_index(self) -> int:
        return self.memory.first_index()

    def last_index(self) -> int:
        return self.memory.last_index()

    def snapshot(self) -> Snapshot:
        return self.memory.snapshot()


class Setting:
    """The parameters that stay fixed during a search.

    `knobs` holds each node's additional Config options. A message sent while `most_messages` are in flight is lost.
    """

    def __init__(
        self, election_tick: int, start: Snapshot, knobs: Mapping[int, Mapping[str, object]], most_messages: int
    ) -> None:
        self.election_tick = election_tick
        self.start = start
        self.knobs = knobs
        self.is_alike = all(knobs[id] == knobs[1] for id in IDS)
        """True if all nodes have the same options."""
        self.most_messages = most_messages
        self.loses_appends = False
        """True once the search has begun. Before that, appends are delivered so that the logs become equal."""
        self.disks = {id: StoredState() for id in IDS}
        self.configs = {id: self._config(id) for id in IDS}

    def _config(self, id: int) -> Config:
        return Config(
            id=id,
            storage=self.disks[id],
            election_tick=self.election_tick,
            back_off_retries=False,  # A state's key omits the response counts that this needs.
            random=_RANDOM,
            logger=_LOGGER,
            **self.knobs[id],  # type: ignore[arg-type]
        )

    def put(self, id: int, hard_state: HardState, entries: tuple[Entry, ...]) -> MemoryStorage:
        """Replace the disk of node `id` with one that holds `hard_state` and `entries`, and return it."""
        made = self.disks[id].memory = MemoryStorage()
        made.apply_snapshot(self.start)
        if entries:
            made.append(list(entries))
        made.set_hard_state(hard_state)
        return made


def settle(node: RawNode, storage: MemoryStorage) -> tuple[Part, list[bytes]]:
    """Handle all of the node's Readies at once. Return its new part of the state, and the messages it sent."""
    sent: list[bytes] = []
    while node.has_ready():
        ready = node.ready()
        storage.append(ready.entries)
        if ready.hard_state is not None:
            storage.set_hard_state(ready.hard_state)
        sent += [encode_message(m) for m in ready.messages]
        node.advance()
    first, last = storage.first_index(), storage.last_index()
    entries = tuple(storage.entries(first, last + 1, NO_LIMIT)) if first <= last else ()
    return Part(node.export_state(), storage.initial_state()[0], entries), sent


def first_part(setting: Setting, id: int) -> Part:
    """Return the initial state of node `id`."""
    metadata = setting.start.metadata
    return _started(setting, id, HardState(metadata.term, 0, metadata.index), ())


def _started(setting: Setting, id: int, hard_state: HardState, entries: tuple[Entry, ...]) -> Part:
    storage = setting.put(id, hard_state, entries)
    return settle(RawNode(setting.configs[id]), storage)[0]


def act(setting: Setting, state: GroupState, id: int, event: Move) -> GroupState | None:
    """Apply `event` at node `id`. Return the new state, or None if the node refused the event."""
    done = _done(setting, state.parts[id - 1], id, event.kind, event.message, event.target)
    if done is None:
        return None
    made, sent = done
    wire = list(state.wire)
    if event.kind == "deliver":
        wire.remove(event.message)
    for message in sent:
        is_lost = setting.loses_appends and decoded(message).type is MSG_APP
        if not is_lost and message not in wire and len(wire) < setting.most_messages:
            wire.append(message)
    parts = tuple(made if other == id else state.parts[other - 1] for other in IDS)
    now = clock.tick(state.clock, id - 1) if event.kind == "tick" else state.clock
    return GroupState(parts, tuple(sorted(wire)), now, event.budget)


@functools.lru_cache(maxsize=1 << 14)
def _done(
    setting: Setting, part: Part, id: int, kind: str, message: bytes, target: int
) -> tuple[Part, list[bytes]] | None:
    """Return a node's state after an event and the messages that it sends, or None if it refuses the event.

    The result is cached: events at different nodes commute, so about 19 of 20 calls are repeats.
    """
    if kind == "restart":
        return _started(setting, id, part.hard_state, part.entries), []
    storage = setting.put(id, part.hard_state, part.entries)
    node = RawNode.from_state(setting.configs[id], part.core)
    return settle(node, storage) if _do(node, kind, message, target) else None


class Move(NamedTuple):
    """An event at one node. `budget` is what remains after the event."""

    kind: str
    node: int
    budget: Budget
    message: bytes = b""
    target: int = 0

    def __str__(self) -> str:
        if self.kind in {"deliver", "copy"}:
            m = decoded(self.message)
            return f"{self.kind} {m.type} {m.from_}->{m.to} term {m.term}{' reject' if m.reject else ''}"
        return f"{self.kind} {self.node}" + (f" to {self.target}" if self.target else "")


def _do(node: RawNode, kind: str, message: bytes, target: int) -> bool:
    if kind == "tick":
        node.tick()
    elif kind in {"deliver", "copy"}:
        with suppress(StepError):  # Like a transport, discard a message that the node rejects.
            node.step(decoded(message))
    elif kind == "campaign":
        return node.campaign() is None
    elif kind == "transfer":
        return node.transfer_leader(target) is None
    elif kind == "read":
        node.read_index(b"r")
    else:
        try:
            node.forget_leader()
        except MisuseError:
            return False
    return True


def events(setting: Setting, state: GroupState) -> Iterator[Move]:
    """Yield every event that may happen next."""
    budget = state.budget
    for message in state.wire:
        to = decoded(message).to
        yield Move("deliver", to, budget, message)
        if budget.copies:
            yield Move("copy", to, budget._replace(copies=budget.copies - 1), message)
    for id in IDS:
        core = state.parts[id - 1].core
        leads = core.role is Role.StateLeader
        if clock.may_tick(state.clock, id - 1, setting.election_tick):
            yield Move("tick", id, budget)
        if budget.campaigns and not leads:
            yield Move("campaign", id, budget._replace(campaigns=budget.campaigns - 1))
        if budget.restarts:
            yield Move("restart", id, budget._replace(restarts=budget.restarts - 1))
        if budget.forgets and not leads and core.leader:
            yield Move("forget", id, budget._replace(forgets=budget.forgets - 1))
        if budget.reads and leads:
            yield Move("read", id, budget._replace(reads=budget.reads - 1))
        if budget.transfers and leads:
            for target in IDS:
                if target != id:
                    yield Move("transfer", id, budget._replace(transfers=budget.transfers - 1), target=target)
