"""Random values for the fields of a log: ids, terms, indexes, configurations and data, each from its whole range.

A `Draw` returns a number in [0, n): `random.Random(seed).randrange`, or a number that Hypothesis chooses and shrinks.
The draw 0 gives the plainest value. Every value is one that the core may write, so a storage may decode it.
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
"""The highest term or index that a history jumps to. The rest of the range is left for its further writes."""
_EDGES: Final = (*(2**bits - 2 for bits in (8, 16, 31, 32, 53)), HIGH)
"""Just below the limits of narrow integers and of floats, so that the next few terms or indexes cross a limit."""
_NODES: Final = (1, 2, 3, 2**16 + 1, 2**31 + 1, 2**32 + 1, 2**53 + 1, MAX_INTEGER)
_SIZES: Final = (0, 5, 40, 600, 1500)
"""Bytes of entries and snapshots: within a sector of the disk, and across several."""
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
    """Return the id of a node."""
    return _NODES[draw(len(_NODES))]


def above(number: int, draw: Draw) -> int:
    """Return a higher term or index: mostly the next one, sometimes one that is far away."""
    choice = draw(4 * len(_EDGES)) - 3 * len(_EDGES)
    return number + 1 if choice < 0 else max(number + 1, _EDGES[choice])


def entries(first: int, last: int, term: int, draw: Draw) -> list[Entry]:
    """Return entries of `term`, of any type."""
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
    """Return bytes that are no text and do not repeat."""
    return random.Random(seed).randbytes(size)


def _data(index: int, term: int, draw: Draw) -> bytes:
    """Return text, noise or zeros. The first two differ from the data at other indexes and terms."""
    content, position = divmod(draw(4 * len(_SIZES)), len(_SIZES))
    size = _SIZES[position]
    if content == 3:
        return bytes(size)
    if content == 2:
        return noise(size, seed=index << 64 | term)
    return (b"%d of %d; " % (index, term) * (size // 8 + 1))[:size]
