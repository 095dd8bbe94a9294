"""A small model of a log store: its contents as plain values, and the effect of each record.

    StoreState ── with_batch(records) ─> StoreState      or RefusedRecordError, with the reason
        ▲
        └── read(store)                                  the contents of a real store

The modelled and the real state are compared by value. The model follows the documentation in
`pyraft.host.log.interface`, and is independent of the rules in `pyraft.disk.transaction`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType

from pyraft import NO_LIMIT, Storage
from pyraft.disk.interface import Admission, GroupRecord, LogStore, NodesRecord, Record, Write
from raftpb import Entry, HardState, Snapshot
from rafttest.storage.invariants import BrokenLawError, demand


class RefusedRecordError(Exception):
    """The model refuses a record because it violates an invariant."""


@dataclass(frozen=True, slots=True)
class ReadyWrite(Write):
    """A Ready saved to a Storage. Its snapshot replaces the whole log, even if an entry matches its index and term."""


@dataclass(frozen=True, slots=True)
class GroupState:
    """One group: its record and its log."""

    record: GroupRecord
    hard_state: HardState = field(default_factory=HardState)
    snapshot: Snapshot = field(default_factory=Snapshot)
    offset: int = 0
    """Index of the last entry that was compacted."""
    offset_term: int = 0
    entries: tuple[Entry, ...] = ()
    """The entries from index `offset + 1` on."""

    @property
    def last(self) -> int:
        """Index of the last entry, or of the snapshot."""
        return self.offset + len(self.entries)

    def term(self, index: int) -> int | None:
        """Return the term at `index`; None if the index is outside the log."""
        if index == self.offset:
            return self.offset_term
        return self.entries[index - self.offset - 1].term if self.offset < index <= self.last else None

    def with_write(self, write: Write) -> GroupState:
        """Return the log after `write`. Raises RefusedRecordError."""
        state = self
        if write.snapshot is not None:
            state = state._with_snapshot(write.snapshot, replaces_log=isinstance(write, ReadyWrite))
        if write.entries:
            state = state._with_entries(write.entries)
        if write.hard_state is not None:
            state = state._with_hard_state(write.hard_state)
        if write.compact_to > state.offset:
            state = state._compacted(write.compact_to)
        if state.hard_state.commit > state.last:
            raise RefusedRecordError("the commit index lies beyond the last entry")
        return state

    def compacted_like(self, other: GroupState) -> GroupState:
        """Return this log, compacted as far as `other` if its snapshot allows that."""
        return self._compacted(other.offset) if self.offset < other.offset <= self.snapshot.metadata.index else self

    def _with_snapshot(self, snapshot: Snapshot, *, replaces_log: bool) -> GroupState:
        index, term, state = snapshot.metadata.index, snapshot.metadata.term, self.hard_state
        if index < self.snapshot.metadata.index:
            raise RefusedRecordError("the snapshot is older")
        committed = HardState(state.term, state.vote, max(state.commit, index))
        if self.term(index) == term and not replaces_log:
            return replace(self, snapshot=snapshot, hard_state=committed)
        if index <= state.commit:
            raise RefusedRecordError("the snapshot contradicts what is committed")
        return GroupState(self.record, committed, snapshot, index, term)

    def _with_entries(self, entries: list[Entry]) -> GroupState:
        first = entries[0].index
        if not self.hard_state.commit < first <= self.last + 1:
            raise RefusedRecordError("the entries replace what is committed, or leave a gap")
        term = self.term(first - 1) or 0
        for index, entry in enumerate(entries, first):
            if entry.index != index or entry.term < term:
                raise RefusedRecordError("the entries do not follow each other")
            term = entry.term
        return replace(self, entries=(*self.entries[: first - self.offset - 1], *entries))

    def _with_hard_state(self, new: HardState) -> GroupState:
        old = self.hard_state
        if new.term < old.term or new.commit < old.commit or (new.term == old.term and old.vote not in (0, new.vote)):
            raise RefusedRecordError("the hard state takes something back")
        return replace(self, hard_state=new)

    def _compacted(self, index: int) -> GroupState:
        if index > self.snapshot.metadata.index:
            raise RefusedRecordError("no snapshot covers what is compacted")
        return replace(
            self, offset=index, offset_term=self.term(index) or 0, entries=self.entries[index - self.offset :]
        )


@dataclass(frozen=True, slots=True)
class StoreState:
    """The contents of a store. Of the store's identity, it has only the cluster ID."""

    cluster_id: str = ""
    nodes: str = ""
    groups: Mapping[int, GroupState] = field(default_factory=lambda: MappingProxyType({}))

    def with_batch(self, records: Iterable[Record]) -> StoreState:
        """Return the contents after a commit of `records`. Raises RefusedRecordError."""
        state = self
        for record in records:
            if isinstance(record, NodesRecord):
                state = replace(state, nodes=record.text)
            elif isinstance(record, Admission):
                if not record.cluster_id or state.cluster_id not in ("", record.cluster_id):
                    raise RefusedRecordError("the cluster is another one")
                state = replace(state, cluster_id=record.cluster_id)
            else:
                state = replace(state, groups={**state.groups, record.group: state._group_after(record)})
        return state

    def _group_after(self, record: Write | GroupRecord) -> GroupState:
        known = self.groups.get(record.group)
        if isinstance(record, Write):
            if known is None or known.record.is_destroyed:
                raise RefusedRecordError("the group was never recorded, or was destroyed")
            return known.with_write(record)
        if known is None or record.is_destroyed:
            if known is not None and (known.record.name, known.record.founding) != (record.name, record.founding):
                raise RefusedRecordError("the group has another name or founding")
            return GroupState(record)
        if known.record.is_destroyed or known.record.name != record.name:
            raise RefusedRecordError("the group was destroyed, or has another name")
        if known.record.founding not in (0, record.founding):
            raise RefusedRecordError("the group was founded otherwise")
        return replace(known, record=record)


def read(store: LogStore) -> StoreState:
    return StoreState(
        store.identity.cluster_id,
        store.nodes,
        {
            id: GroupState(record) if record.is_destroyed else read_log(record, store.load(id))
            for id, record in store.groups.items()
        },
    )


def read_log(record: GroupRecord, storage: Storage) -> GroupState:
    """Read a group's entire log. Raises BrokenLawError if two results from `storage` contradict each other."""
    first, last = storage.first_index(), storage.last_index()
    entries = storage.entries(first, last + 1, NO_LIMIT) if first <= last else []
    indexes = [entry.index for entry in entries]
    is_complete = len(indexes) == last + 1 - first and indexes == list(range(first, last + 1))
    demand("entries", is_complete, f"expected the entries {first}..{last}, got {len(indexes)}: {indexes[:20]}")
    wrong = [entry.index for entry in entries if storage.term(entry.index) != entry.term]
    demand("entries", not wrong, f"term() differs from the term of the entry at {wrong[:20]}")
    hard_state, conf_state = storage.initial_state()
    snapshot = storage.snapshot()
    if conf_state != snapshot.metadata.conf_state:
        raise BrokenLawError("snapshots", f"initial_state() has {conf_state}, but the snapshot has {snapshot.metadata}")
    return GroupState(record, hard_state, snapshot, first - 1, storage.term(first - 1), tuple(entries))
