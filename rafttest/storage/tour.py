"""The tour: one fixed history that contains every kind of write and the extreme values of every field.

Random histories produce rare kinds of writes only for some seeds, so every check also runs the tour and compares after
each step. Each step changes as little as possible, so that no other change can hide a skipped or unsynced write.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from pyraft.disk.interface import Admission, GroupRecord, NodesRecord, Record, Write
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata
from raftpb.integers import MAX_INTEGER
from rafttest.storage.values import CONF_STATES, HIGH, JOINT, PLAIN, entry, noise

GROUP: Final = 1
_AWKWARD: Final = b"\0 " + bytes(range(256)) + b"\r\n \0\0"
"""Data that contains every byte value, with zeros and whitespace at both ends."""
_LARGE: Final = 2**20 + 1
_MANY: Final = 1100


def writes(large: int = _LARGE) -> Iterator[Write]:
    """Yield the fixed sequence of writes for one group.

    A snapshot with a hard state comes from a leader, and one without comes from the application. `large` is the size in
    bytes of the largest entry and snapshots.
    """
    yield from _votes_and_entries()
    yield from _snapshots()
    yield from _high_numbers()
    yield from _large_values(large)


def batches(cluster_id: str, large: int = _LARGE) -> Iterator[list[Record]]:
    """Yield the fixed batches for a new log store: first some that cover the other record types, then `writes`."""
    joined = GroupRecord(MAX_INTEGER, "Gruppe/\u00e4 '\u65e5\U0001f600'", founding=0)
    founded = GroupRecord(joined.group, joined.name, founding=MAX_INTEGER)
    yield [Admission(cluster_id or "admitted")]
    yield [joined, NodesRecord("\u00e4 \"node\" 'address'\n" * 4000)]
    yield [founded]
    yield [Write(founded.group, _plain(1, 1, 2), HardState(1, 1, 1)), NodesRecord("")]
    yield [GroupRecord(founded.group, founded.name, founded.founding, is_destroyed=True)]
    yield [GroupRecord(GROUP, "group 1", founding=7)]
    for write in writes(large):
        yield [write]


def _votes_and_entries() -> Iterator[Write]:
    yield Write(GROUP, hard_state=HardState(1, 0, 0))
    yield Write(GROUP, hard_state=HardState(1, MAX_INTEGER, 0))  # a vote without a change of term
    yield Write(GROUP, hard_state=HardState(3, MAX_INTEGER, 0))  # only the term changes
    mixed = [(kind, data) for data in (b"", bytes(600), _AWKWARD) for kind in EntryType]
    yield Write(GROUP, [entry(kind, 1, index, data) for index, (kind, data) in enumerate(mixed, 1)])
    yield Write(GROUP, _plain(1, 10, 11) + _plain(2, 12, 14))
    yield Write(GROUP, _plain(3, 13, 13))  # the log gets shorter
    yield Write(GROUP, hard_state=HardState(4, 0, 0))
    yield Write(GROUP, _plain(4, 13, 13))  # the log keeps its length
    yield Write(GROUP, hard_state=HardState(4, 0, 12), sync=False)


def _snapshots() -> Iterator[Write]:
    # The application's snapshots need not be durable at once, so a synced write follows each.
    yield Write(GROUP, snapshot=_snapshot(9, 1, JOINT, _AWKWARD), compact_to=2)
    yield Write(GROUP, _plain(4, 14, 20))
    yield Write(GROUP, snapshot=_snapshot(12, 2, PLAIN, b""), compact_to=11)
    yield Write(GROUP, hard_state=HardState(4, 2, 12))
    yield _received(14, 4, JOINT, HardState(4, 2, 14))  # matches an entry's index and term; later entries exist
    yield Write(GROUP, _plain(4, 15, 22), HardState(5, 0, 14))
    yield _received(16, 5, CONF_STATES[3], HardState(5, 0, 16))  # conflicts with an entry's term; later entries exist
    yield Write(GROUP, _plain(5, 17, 17 + _MANY))


def _high_numbers() -> Iterator[Write]:
    edge = 2**32
    following = _plain(edge - 1, edge - 1, edge) + _plain(edge + 1, edge + 1, edge + 2)
    first = _snapshot(edge - 2, edge - 1, CONF_STATES[4], bytes(600))
    yield Write(GROUP, following, HardState(edge + 1, edge + 1, edge + 1), first)
    yield _received(HIGH, HIGH, JOINT, HardState(HIGH, 2**53 + 1, HIGH))


def _large_values(size: int) -> Iterator[Write]:
    """Yield writes with large values. They come last, because every later step would have to read them again."""
    large = Entry(EntryType.EntryNormal, HIGH, HIGH + 1, noise(size))
    yield Write(GROUP, [large], HardState(HIGH, 2**53 + 1, HIGH + 1))
    yield Write(GROUP, snapshot=_snapshot(HIGH + 1, HIGH, JOINT, noise(size, 1)), compact_to=HIGH + 1)
    yield Write(GROUP, hard_state=HardState(HIGH + 1, 0, HIGH + 1))
    yield _received(HIGH + 9, HIGH + 1, PLAIN, HardState(HIGH + 1, 0, HIGH + 9), noise(size, 2))


def _plain(term: int, first: int, last: int) -> list[Entry]:
    return [Entry(EntryType.EntryNormal, term, index, b"%d of %d" % (index, term)) for index in range(first, last + 1)]


def _snapshot(index: int, term: int, conf_state: ConfState, data: bytes) -> Snapshot:
    return Snapshot(data, SnapshotMetadata(conf_state, index, term))


def _received(index: int, term: int, conf_state: ConfState, state: HardState, data: bytes = _AWKWARD) -> Write:
    return Write(GROUP, hard_state=state, snapshot=_snapshot(index, term, conf_state, data))
