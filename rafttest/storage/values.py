"""Random values for the fields of a log: ids, terms, indexes, configurations and data, each from its whole range.

A `Draw` returns a number in [0, n): `random.Random(seed).randrange`, or a number that Hypothesis chooses and shrinks.
Drawing 0 gives the simplest value. Every value is one that the core may write, so a storage may decode it.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from raftpb import (
    ConfChange,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
    Snapshot,
    SnapshotMetadata,
    encode_conf_change,
    encode_conf_change_v2,
)
from raftpb.integers import MAX_INTEGER

Draw = Callable[[int], int]

HIGH: Final = MAX_INTEGER - 2**20
"""The highest term or index that a history jumps to. It leaves room below `MAX_INTEGER` for later writes."""
_EDGES: Final = (*(2**bits - 2 for bits in (8, 16, 31, 32, 53)), HIGH)
"""Values just below the limits of narrow integer types and floats, so that the next few terms or indexes cross one."""
_NODES: Final = (1, 2, 3, 2**16 + 1, 2**31 + 1, 2**32 + 1, 2**53 + 1, MAX_INTEGER)
_SIZES: Final = (0, 5, 40, 600, 1500)
"""Data sizes in bytes for entries and snapshots. Some fit in one disk sector, and some span several."""
_TYPES: Final = (*[EntryType.EntryNormal] * 4, EntryType.EntryConfChange, EntryType.EntryConfChangeV2)

PLAIN: Final = ConfState([1, 2, 3], [4])
JOINT: Final = ConfState(
    [1, 2**32 + 1, MAX_INTEGER], [4, 2**53 + 1], [1, 2, 2**62 + 1], [2, 2**62 + 1], auto_leave=True
)
CONF_STATES: Final = (
    PLAIN,
    JOINT,
    ConfState([1]),
    ConfState([1, 2], [], [2, 3]),
    ConfState(range(1, 10), range(10, 30)),
)


def node_id(draw: Draw) -> int:
    return _NODES[draw(len(_NODES))]


def above(number: int, draw: Draw) -> int:
    """Return a term or index above `number`: usually the next, sometimes one near an integer type's limit."""
    choice = draw(4 * len(_EDGES)) - 3 * len(_EDGES)
    return number + 1 if choice < 0 else max(number + 1, _EDGES[choice])


def entries(first: int, last: int, term: int, draw: Draw) -> list[Entry]:
    """Return random entries `first` to `last`, all in `term`."""
    made = []
    for index in range(first, last + 1):
        kind = _TYPES[draw(len(_TYPES))]
        made.append(entry(kind, term, index, _data(index, term, draw)))
    return made


def entry(kind: EntryType, term: int, index: int, data: bytes) -> Entry:
    """Return an entry. In a membership change, `data` becomes the context."""
    if kind is EntryType.EntryConfChange:
        data = encode_conf_change(ConfChange(node_id=4, context=data))
    elif kind is EntryType.EntryConfChangeV2:
        data = encode_conf_change_v2(ConfChangeV2(context=data))
    return Entry(kind, term, index, data)


def snapshot(index: int, term: int, draw: Draw) -> Snapshot:
    """Return a snapshot with a configuration and some data."""
    conf_state = CONF_STATES[draw(len(CONF_STATES))]
    return Snapshot(_data(index, term, draw), SnapshotMetadata(conf_state, index, term))


def noise(size: int, seed: int = 0) -> bytes:
    """Return `size` pseudo-random bytes."""
    return random.Random(seed).randbytes(size)


def _data(index: int, term: int, draw: Draw) -> bytes:
    """Return text, random bytes or zeros, of random size. Text and random bytes depend on `index` and `term`."""
    content, position = divmod(draw(4 * len(_SIZES)), len(_SIZES))
    size = _SIZES[position]
    if content == 3:
        return bytes(size)
    if content == 2:
        return noise(size, seed=index << 64 | term)
    return (b"%d of %d; " % (index, term) * (size // 8 + 1))[:size]
