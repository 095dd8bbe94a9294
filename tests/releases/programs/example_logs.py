"""Writes a log that test_stored_example_logs.py knows, and dies: `example_logs.py OneFileLog|FileStorage FOLDER`.

Each log is opened twice, so its file has a part that an opening has rewritten, and later records.
"""

import os
import sys
from inspect import signature
from pathlib import Path
from types import SimpleNamespace

from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata

FOLDER = Path(sys.argv[2])
MEMBERS = ConfState((1, 2, 3), (4,), (1, 2, 5), (5,), True)
SNAPSHOT = Snapshot(bytes(range(256)), SnapshotMetadata(MEMBERS, 9, 2))


def entries(term, first, last):
    return [Entry(EntryType(index % 3), term, index, bytes([term, index]) * index) for index in range(first, last + 1)]


def one_file_log():
    from examples.one_file_log import OneFileLog
    from pyraft.host.log.interface import Admission, GroupRecord, NodesRecord, Write

    log = OneFileLog(FOLDER, cluster="größe", cluster_id="", node=3)
    log.commit([GroupRecord(1, "kept", 77), GroupRecord(2, "gone", 78), NodesRecord("early")])
    log.commit([Write(1, entries(2, 1, 25), HardState(2, 2, 10)), Write(2, entries(1, 1, 2), HardState(1, 1, 0))])
    log.commit([Write(1, snapshot=SNAPSHOT, compact_to=5)])
    log.close()
    log = OneFileLog(FOLDER, cluster="größe", cluster_id="", node=3)
    log.commit([Admission("the id"), NodesRecord("late"), GroupRecord(2, "gone", 78, True)])
    log.commit([Write(1, entries(3, 15, 20), HardState(2**40, 2**63 - 1, 17), compact_to=7)])
    print(log.identity.directory, flush=True)


def file_storage():
    from examples.file_storage import FileStorage

    def save(entries=(), hard_state=None):
        log.save(SimpleNamespace(entries=list(entries), hard_state=hard_state, snapshot=None, must_sync=True))

    first_start = {"create": True} if "create" in signature(FileStorage).parameters else {}
    log = FileStorage(FOLDER, **first_start)
    save(entries(2, 1, 25), HardState(2, 2, 10))
    log.keep_snapshot(9, MEMBERS, SNAPSHOT.data, spare=2)
    log.close()
    log = FileStorage(FOLDER)
    save(entries(3, 15, 20), HardState(3, 2, 17))
    save(hard_state=HardState(2**40, 2**63 - 1, 17))


{"OneFileLog": one_file_log, "FileStorage": file_storage}[sys.argv[1]]()
os._exit(0)
