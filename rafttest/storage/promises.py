"""Promises: the data that a log store must have after a crash. They follow from what it acknowledged and what was in
progress.

    versions[0]     what the last opening showed
    versions[i]     the contents after batch i

A synced and acknowledged batch must be there, with everything that its groups had before. Later batches, and batches
that asked for no sync, may be there or not, each as a whole. The list of nodes is never synced, so an older one may
come back. Everything that an opening shows must stay, too, because a node answers others with it without another write.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from pyraft.host.identity import Identity
from pyraft.host.log.interface import Admission, GroupRecord, LogStore, NodesRecord, Record, Write
from rafttest.storage.as_log_store import NO_IDENTITY
from rafttest.storage.laws import BrokenLawError, demand
from rafttest.storage.model import GroupState, StoreState, read

Part = int | str
"""A group's id, `nodes`, or `cluster`: what may be lost without the rest where nothing was synced."""


@dataclass(frozen=True, slots=True)
class Promises:
    """Everything that must be there at one moment."""

    versions: tuple[StoreState, ...] = (StoreState(),)
    batches: tuple[tuple[Record, ...], ...] = ()
    """Those that led from one version to the next."""
    owed: Mapping[Part, int] = field(default_factory=dict)
    """The oldest version that a part may have; 0 where it is not named."""
    acknowledged: int = 0
    """The newest version that was acknowledged, synced or not."""
    identity: Identity | None = None
    """The identity that the last opening returned."""
    openings: int = 0
    """Openings that have begun since."""
    may_refuse: bool = False
    """A sync has failed: the disk may have lost what it holds, and the store may say so."""

    def opening(self) -> Promises:
        """Return the promises once another opening has begun."""
        return replace(self, openings=self.openings + 1)

    def opened(self, identity: Identity, state: StoreState) -> Promises:
        """Return the promises of a store that was opened and shows `state`."""
        if self.identity == NO_IDENTITY:
            # A Storage may show compacted entries again at a later opening, so the model must still have them.
            state = next(one for one in reversed(self.versions) if self.as_shown(one, state) == state)
        return Promises((state,), identity=identity, may_refuse=self.may_refuse)

    def begun(self, batch: Sequence[Record]) -> Promises:
        """Return the promises while `batch` is under way."""
        versions = (*self.versions, self.versions[-1].with_batch(batch))
        return replace(self, versions=versions, batches=(*self.batches, tuple(batch)))

    def done(self, batch: Sequence[Record]) -> Promises:
        """Return the promises once `batch`, the last one, is acknowledged."""
        last = len(self.versions) - 1
        owed = self.owed
        if any(asks_for_sync(record) for record in batch):
            owed = {**owed, **{part_of(record): last for record in batch if not isinstance(record, NodesRecord)}}
        return replace(self, owed=owed, acknowledged=last)

    def after_kill(self) -> Promises:
        """Return what is owed if only the process has ended: the system still has all that was written."""
        parts: list[Part] = ["nodes", "cluster", *self.versions[-1].groups]
        return replace(self, owed={part: max(self.owed.get(part, 0), self.acknowledged) for part in parts})

    def after_power_failure(self) -> Promises:
        """Return what is owed from now on, since what was not synced may be gone."""
        return replace(self, acknowledged=0)

    # -- judged

    def judge(self, identity: Identity, state: StoreState) -> None:
        """Compare what a store shows after a crash. Raises BrokenLawError."""
        self._judge_identity(identity)
        if self.identity is None:
            law, found = ("hard state", "data") if identity == NO_IDENTITY else ("groups", "groups")
            demand(law, not state.groups, f"a store that was never opened to its end has {found}")
            return
        self.judge_state(state)

    def as_shown(self, version: StoreState, found: StoreState) -> StoreState:
        """Return what a store must show of `version`. Only a Storage chooses how far it compacts: as far as `found`."""
        if self.identity != NO_IDENTITY or version.groups.keys() != found.groups.keys():
            return version
        return replace(version, groups={id: log.compacted_like(found.groups[id]) for id, log in version.groups.items()})

    def judge_state(self, state: StoreState) -> None:
        """Compare the contents alone. Raises BrokenLawError."""
        groups = {group: None for version in (*self.versions, state) for group in version.groups}
        parts: list[Part] = ["cluster", "nodes", *groups]
        possible = {part: self._possible(part, state) for part in parts}
        for batch in range(1, len(self.versions)):
            before, after = self.versions[batch - 1 : batch + 1]
            changed = [part for part in possible if part != "nodes" and value(before, part) != value(after, part)]
            there = ", ".join(_name(part) for part in changed if min(possible[part]) >= batch)
            missing = ", ".join(_name(part) for part in changed if max(possible[part]) < batch)
            demand("whole batches", not (there and missing), f"commit {batch}: {there} is there, and {missing} is not")

    def _judge_identity(self, found: Identity) -> None:
        old = self.identity
        if old is None or old == NO_IDENTITY:
            return
        same = (old.cluster, old.node, old.directory) == (found.cluster, found.node, found.directory)
        demand("identity", same, f"it was {old}, and is {found}")
        first = old.incarnation + 1
        demand(
            "identity",
            first <= found.incarnation <= first + self.openings,
            f"expected an incarnation from {first} to {first + self.openings}, got {found.incarnation}",
        )

    def _possible(self, part: Part, state: StoreState) -> list[int]:
        """Return the versions that a part may be in, as it was found."""
        owed = self.owed.get(part, 0)
        allowed = [value(self.as_shown(version, state), part) for version in self.versions[owed:]]
        found = value(state, part)
        possible = [owed + position for position, one in enumerate(allowed) if one == found]
        if not possible:
            law = "whole batches" if self._is_half(part, found) else _law_of(part, found, allowed)
            if law == "groups" and self.identity == NO_IDENTITY:
                law = "hard state"  # A Storage has no groups: it is empty, or should be.
            expected = " or ".join(_brief(one) for one in allowed)
            name = "the storage" if self.identity == NO_IDENTITY else _name(part)
            problem = f"{name}: expected {expected}, got {_brief(found)}{_hidden_difference(found, allowed)}"
            raise BrokenLawError(law, problem)
        return possible

    def _is_half(self, part: Part, found: object) -> bool:
        """Return whether a part is as it was in the middle of a batch, and never between two."""
        return all(value(version, part) != found for version in self.versions) and any(
            value(state, part) == found
            for before, batch in zip(self.versions, self.batches, strict=False)
            for state in _states_within(before, batch)
        )


def _states_within(state: StoreState, batch: Sequence[Record]) -> Iterator[StoreState]:
    """Yield the contents after each record of a batch, and after each part of a write."""
    for record in batch:
        steps: list[Record] = [record]
        if isinstance(record, Write):
            steps = [
                Write(record.group, snapshot=record.snapshot),
                Write(record.group, record.entries),
                Write(record.group, hard_state=record.hard_state),
                Write(record.group, compact_to=record.compact_to),
            ]
        for step in steps:
            state = state.with_batch([step])
            yield state


def compare(found: StoreState, expected: StoreState) -> None:
    """Compare what a store shows with what it holds. Raises BrokenLawError."""
    Promises((expected,)).judge_state(found)


def show(store: LogStore) -> StoreState:
    """Read `store`. Raises BrokenLawError if a log cannot be read."""
    try:
        return read(store)
    except BrokenLawError:
        raise
    except Exception as error:
        raise BrokenLawError("entries", f"a log cannot be loaded: {type(error).__name__}: {error}") from error


def asks_for_sync(record: Record) -> bool:
    """Return whether a commit with `record` is durable when it returns."""
    return record.sync if isinstance(record, Write) else not isinstance(record, NodesRecord)


def part_of(record: Record) -> Part:
    """Return the part that `record` changes."""
    if isinstance(record, Write | GroupRecord):
        return record.group
    return "cluster" if isinstance(record, Admission) else "nodes"


def value(state: StoreState, part: Part) -> object:
    """Return one part of a store's contents; None for a group that is not there."""
    if isinstance(part, int):
        return state.groups.get(part)
    return state.nodes if part == "nodes" else state.cluster_id


def _name(part: Part) -> str:
    return f"group {part}" if isinstance(part, int) else part


def _law_of(part: Part, found: object, allowed: Sequence[object]) -> str:
    """Return the law that `found` breaks: that of the first field which no allowed value has."""
    if not isinstance(part, int):
        return "nodes" if part == "nodes" else "identity"
    groups = [one for one in allowed if isinstance(one, GroupState)]
    if not isinstance(found, GroupState) or all(one.record != found.record for one in groups):
        return "groups"
    if all(one.hard_state != found.hard_state for one in groups):
        return "hard state"
    if all((one.last, one.entries[-1:]) != (found.last, found.entries[-1:]) for one in groups):
        return "entries"
    if all(
        (one.snapshot, one.offset, one.offset_term) != (found.snapshot, found.offset, found.offset_term)
        for one in groups
    ):
        return "snapshots"
    if all(one.entries != found.entries for one in groups):
        return "entries"
    return "whole batches"


def _hidden_difference(found: object, allowed: Sequence[object]) -> str:
    """Return how `found` differs from an allowed log that `_brief` describes in the same words."""
    alike = [one for one in allowed if isinstance(one, GroupState) and _brief(one) == _brief(found)]
    if not alike or not isinstance(found, GroupState):
        return ""
    for expected, got in zip(_details(alike[-1]), _details(found), strict=False):
        if expected != got:
            return f"; expected {expected}, got {got}"
    return ""


def _details(log: GroupState) -> Iterator[str]:
    yield str(log.record)
    yield f"term({log.offset}) = {log.offset_term}"
    yield str(log.snapshot.metadata)
    yield f"a snapshot with {_brief_data(log.snapshot.data)}"
    for entry in log.entries:
        yield f"entry {entry.index} of term {entry.term} and type {entry.type!r} with {_brief_data(entry.data)}"


def _brief_data(data: bytes) -> str:
    return f"{len(data)} bytes (CRC {zlib.crc32(data):08x})"


def _brief(found: object) -> str:
    if not isinstance(found, GroupState):
        return "nothing" if found is None else f"{found!r:.200}"
    if found.record.is_destroyed:
        return "a destroyed group"
    state, first = found.hard_state, found.offset + 1
    return (
        f"(term {state.term}, vote {state.vote}, commit {state.commit}, entries {first}..{found.last} of terms "
        f"{[entry.term for entry in found.entries[:40]]}, snapshot {found.snapshot.metadata.index})"
    )
