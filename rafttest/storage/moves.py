"""Generates random batches of records that a host could write, and invalid records that a store must refuse."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from pyraft.disk.interface import Admission, GroupRecord, NodesRecord, Record, Write
from raftpb import Entry, EntryType, HardState, Snapshot, SnapshotMetadata
from rafttest.storage.model import GroupState, StoreState
from rafttest.storage.values import Draw, above, entries, node_id, snapshot

GROUPS: Final = (1, 2, 2**63 - 1)
"""The group IDs used in generated records."""


def next_batch(state: StoreState, draw: Draw) -> list[Record]:
    """Return one to three random records that are valid for a store in `state`."""
    batch: list[Record] = []
    for _ in range(1 + draw(3)):
        record = _next_record(state, draw)
        state = state.with_batch([record])
        batch.append(record)
    return batch


def _next_record(state: StoreState, draw: Draw) -> Record:
    group = GROUPS[draw(len(GROUPS))]
    known = state.groups.get(group)
    kind = draw(24)
    if kind == 0:
        return NodesRecord(f"nodes {draw(1000)}")
    if kind == 1 and state.cluster_id:
        return Admission(state.cluster_id)
    if known is None:
        return GroupRecord(group, f"group {group}", founding=7)
    if known.record.is_destroyed:
        return NodesRecord(f"nodes {draw(1000)}")
    if kind == 2:
        return GroupRecord(group, known.record.name, known.record.founding, is_destroyed=True)
    here = known.snapshot.metadata
    if kind == 3 and here.index:
        return Write(group, snapshot=snapshot(here.index, here.term, draw))  # replaces a damaged snapshot
    return next_write(known, draw)


def next_write(state: GroupState, draw: Draw) -> Write:
    """Return a random write that is valid for the group's log. Appending entries is the most frequent kind."""
    hard, group = state.hard_state, state.record.group
    kind = draw(12)
    if kind == 0:
        vote = node_id(draw) if draw(3) else 0
        return Write(group, hard_state=HardState(above(hard.term, draw), vote, hard.commit))
    if kind == 6 and hard.term and not hard.vote:
        return Write(group, hard_state=HardState(hard.term, node_id(draw), hard.commit))
    if kind == 7 and hard.commit < state.last:
        return _snapshot_within(state, draw)
    if kind == 1 and hard.commit < state.last:
        commit = hard.commit + 1 + draw(state.last - hard.commit)
        return Write(group, hard_state=HardState(hard.term, hard.vote, commit), sync=False)
    made = state.snapshot.metadata.index
    if kind in (2, 3) and made < hard.commit:
        index = made + 1 + draw(hard.commit - made)
        term = state.term(index) or 0
        return Write(group, snapshot=snapshot(index, term, draw), compact_to=index - draw(index - state.offset + 1))
    if kind == 4 and made > state.offset:
        return Write(group, compact_to=made)
    if kind == 5:
        index, term = above(state.last, draw) + draw(5), above(hard.term, draw)
        following = entries(index + 1, index + draw(3), term, draw)  # entries that arrived during the snapshot transfer
        return Write(
            group, following, HardState(term, 0, index + draw(len(following) + 1)), snapshot(index, term, draw)
        )
    return _next_entries(state, draw)


def _snapshot_within(state: GroupState, draw: Draw) -> Write:
    """Return a write of a leader's snapshot at an index within the log, with that entry's term or a new term."""
    hard = state.hard_state
    index = hard.commit + 1 + draw(state.last - hard.commit)
    term = hard.term + 1 if draw(2) else state.term(index) or 0
    after = HardState(term, 0, index) if term > hard.term else HardState(hard.term, hard.vote, index)
    return Write(state.record.group, hard_state=after, snapshot=snapshot(index, term, draw))


def _next_entries(state: GroupState, draw: Draw) -> Write:
    """Return a write that appends entries, or that overwrites uncommitted entries as a new leader would."""
    hard, group = state.hard_state, state.record.group
    replaced = draw(state.last - hard.commit + 1) if draw(4) == 0 else 0
    first = state.last + 1 - replaced
    term = max(hard.term, state.term(state.last) or 0, 1) + (replaced > 0)
    added = entries(first, first + draw(4), term, draw)
    if term == hard.term and draw(2):
        return Write(group, added)
    return Write(group, added, HardState(term, hard.vote if term == hard.term else 0, hard.commit))


def refused_records(state: StoreState) -> Iterator[tuple[str, Record]]:
    """Yield (reason, record) for various kinds of records that a store in `state` must refuse."""
    if state.cluster_id:
        yield "another cluster", Admission(f"not {state.cluster_id}")
    yield "a group that was never recorded", Write(77, hard_state=HardState(1, 0, 0))
    for group, known in state.groups.items():
        record, hard, last = known.record, known.hard_state, known.last
        if record.is_destroyed:
            yield "a write to a destroyed group", Write(group, hard_state=HardState(1, 0, 0))
            yield "a destroyed group that comes back", GroupRecord(group, record.name, record.founding)
            continue
        yield "another name of a group", GroupRecord(group, "another", record.founding)
        yield "a gap", Write(group, _plain(hard.term + 9, last + 2))
        yield "a commit index beyond the last entry", Write(group, hard_state=HardState(hard.term, hard.vote, last + 1))
        yield "compaction that no snapshot covers", Write(group, compact_to=known.snapshot.metadata.index + 1)
        yield "a gap between entries", Write(group, _plain(hard.term + 9, last + 1, last + 3))
        term = known.term(last) or 0
        if term:
            yield "terms that fall", Write(group, _plain(term - 1, last + 1))
        if hard.term:
            yield "a lower term", Write(group, hard_state=HardState(hard.term - 1, 0, hard.commit))
        if hard.vote:
            yield (
                "a vote taken back",
                Write(group, hard_state=HardState(hard.term, 2 if hard.vote == 1 else 1, hard.commit)),
            )
        if hard.commit:
            yield "a lower commit index", Write(group, hard_state=HardState(hard.term, hard.vote, hard.commit - 1))
        if hard.commit > known.offset:
            yield "other entries in place of committed ones", Write(group, _plain(hard.term + 9, hard.commit))
        if known.snapshot.metadata.index:
            here = known.snapshot.metadata
            older = Snapshot(b"", SnapshotMetadata(here.conf_state, here.index - 1, here.term))
            yield "a snapshot that is older", Write(group, snapshot=older)


def _plain(term: int, *indexes: int) -> list[Entry]:
    return [Entry(EntryType.EntryNormal, term, index, b"refused") for index in indexes]
