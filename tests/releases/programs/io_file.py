"""Runs from 0.4 on, and writes a log of `pyraft.io` that test_io_of_a_release.py knows.

io_file.py FILE close|kill SNAPSHOT_BYTES [pieces]

From 0.7 on, `pieces` passes the snapshot as an iterator.
"""

import os
import sys
from random import Random
from types import SimpleNamespace

from pyraft.io import SqliteStorage
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata


def save(entries=(), hard_state=None, snapshot=None):
    log.save(SimpleNamespace(entries=entries, hard_state=hard_state, snapshot=snapshot, must_sync=True))


def entries(term, first, last):
    return [
        Entry(EntryType(index % 3), term, index, bytes([term, index]) * (index - 9) ** 3)
        for index in range(first, last + 1)
    ]


log = SqliteStorage(sys.argv[1], create=True)
if hasattr(log, "claim"):
    log.claim(1, "orders")
save([Entry(EntryType.EntryNormal, 1, 1, b"replaced by the leader's snapshot")], HardState(1, 1, 0))
save(entries(2, 6, 12), HardState(2, 2, 10), Snapshot(b"received", SnapshotMetadata(ConfState((1, 2)), 5, 2)))
state = Random(1).randbytes(int(sys.argv[3]))
pieces = (state[start : start + 50_000] for start in range(0, len(state), 50_000))
data = pieces if "pieces" in sys.argv[4:] else state
log.keep_snapshot(9, ConfState((1, 2, 3), (4,), (1, 2, 5), (5,), True), data, keep=2)
save(entries(2, 13, 40))
save(entries(3, 20, 30), HardState(3, 2, 25))
save(hard_state=HardState(2**40, 2**63 - 1, 25))
if sys.argv[2] == "close":
    log.close()
os._exit(0)
