"""Storages and log stores that lose one kind of value, or one kind of write. The checks must refuse each of them."""

import os
import pickle
from functools import partial
from types import SimpleNamespace

from wrong_storages import SavedMemory

from examples.one_file_log import OneFileLog, decode, encode
from pyraft import Ready, StorageError
from pyraft.disk.interface import GroupRecord, NodesRecord, Write
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata

LOW = 2**32 - 1
FIELDS = {
    Entry: ("type", "term", "index", "data"),
    HardState: ("term", "vote", "commit"),
    Snapshot: ("data", "metadata"),
    SnapshotMetadata: ("conf_state", "index", "term"),
    ConfState: ("voters", "learners", "voters_outgoing", "learners_next", "auto_leave"),
    Write: ("group", "entries", "hard_state", "snapshot", "compact_to", "sync"),
    GroupRecord: ("group", "name", "founding", "is_destroyed"),
    NodesRecord: ("text",),
}
LOSSES = {
    "entry_type": (Entry, "type", lambda _: EntryType.EntryNormal),
    "entry_type_v2": (Entry, "type", lambda kind: EntryType(min(kind, 1))),
    "entry_term_as_float": (Entry, "term", lambda term: int(float(term))),
    "entry_64_kib": (Entry, "data", lambda data: data[:65535]),
    "entry_trailing_zeros": (Entry, "data", lambda data: data.rstrip(b"\0")),
    "entry_empty": (Entry, "data", lambda data: data or b"\0"),
    "vote_32_bits": (HardState, "vote", lambda vote: vote & LOW),
    "term_as_float": (HardState, "term", lambda term: int(float(term))),
    "commit_32_bits": (HardState, "commit", lambda commit: min(commit, LOW)),
    "snapshot_1_mib": (Snapshot, "data", lambda data: data[: 2**20]),
    "voters_32_bits": (ConfState, "voters", lambda ids: [id & LOW for id in ids]),
    "learners": (ConfState, "learners", lambda _: ()),
    "voters_outgoing": (ConfState, "voters_outgoing", lambda _: ()),
    "learners_next": (ConfState, "learners_next", lambda _: ()),
    "auto_leave": (ConfState, "auto_leave", lambda _: False),
}
"""The class, the field, and what is left of its value."""
RECORD_LOSSES = {
    "founding_32_bits": (GroupRecord, "founding", lambda number: number & LOW),
    "name_in_ascii": (GroupRecord, "name", lambda name: name.encode("ascii", "replace").decode()),
    "nodes_64_kib": (NodesRecord, "text", lambda text: text[:65535]),
}


def after_loss(value, loss):
    """Return a copy of `value` in which the field of `loss` is changed, at any depth."""
    if isinstance(value, list):
        return [after_loss(one, loss) for one in value]
    if type(value) not in FIELDS:
        return value
    kind, name, change = loss
    fields = {field: after_loss(getattr(value, field), loss) for field in FIELDS[type(value)]}
    if type(value) is kind:
        fields[name] = change(fields[name])
    return type(value)(**fields)


class LossyMemory(SavedMemory):
    def __init__(self, loss):
        super().__init__()
        self.loss = loss

    def save(self, ready):
        state, entries, snapshot = after_loss([ready.hard_state, list(ready.entries), ready.snapshot], self.loss)
        super().save(Ready(None, state, entries, snapshot))


class TailAboveSnapshot(SavedMemory):
    """Keeps the entries above a received snapshot whose index and term the log has."""

    def save(self, ready):
        at = ready.snapshot and ready.snapshot.metadata
        tail = []
        if at and at.index < self.last_index() and self.term(at.index) == at.term:
            tail = self.entries(at.index + 1, self.last_index() + 1, 2**62)
        super().save(Ready(None, ready.hard_state, list(ready.entries) or tail, ready.snapshot))


class FileStorage(SavedMemory):
    """A correct Storage: it appends each call to a file, and repeats the calls when it is opened."""

    def __init__(self, directory):
        super().__init__()
        self.calls = _Calls(directory)
        self.is_open = False
        for name, *arguments in self.calls.stored:
            getattr(self, name)(*arguments)
        self.is_open = True

    def save(self, ready):
        self.write("save", Ready(None, ready.hard_state, list(ready.entries), ready.snapshot))
        super().save(ready)

    def keep_snapshot(self, index, conf_state, data):
        self.write("keep_snapshot", index, conf_state, data)
        super().keep_snapshot(index, conf_state, data)

    def write(self, *call):
        if self.is_open:
            self.calls.append(call)


class _Calls:
    """A list in a file that is replaced as a whole."""

    def __init__(self, directory):
        directory.mkdir(exist_ok=True)
        self.path = directory / "calls"
        self.stored = pickle.loads(self.path.read_bytes()) if self.path.exists() else []
        self.has_failed = False
        _sync(directory.parent)
        _sync(directory)

    def append(self, call):
        if self.has_failed:
            raise StorageError("an earlier write has failed")
        self.has_failed = True
        self.stored.append(call)
        new = self.path.with_suffix(".new")
        new.write_bytes(pickle.dumps(self.stored))
        _sync(new)
        new.replace(self.path)
        _sync(self.path.parent)
        self.has_failed = False


def _sync(path):
    file = os.open(path, os.O_RDONLY)
    try:
        os.fsync(file)
    finally:
        os.close(file)


class CompactsInMemory(FileStorage):
    """Correct, too: after an opening it shows the entries again that it had compacted."""

    def keep_snapshot(self, index, conf_state, data):
        if self.is_open:
            super().keep_snapshot(index, conf_state, data)
        else:
            self.log.create_snapshot(index, conf_state, data)


class LossyFile(FileStorage):
    def __init__(self, loss, directory):
        self.loss = loss
        super().__init__(directory)

    def save(self, ready):
        if not self.is_open:
            ready = Ready(None, *after_loss([ready.hard_state, ready.entries, ready.snapshot], self.loss))
        super().save(ready)


class LateVoteNotWritten(FileStorage):
    def write(self, name, *arguments):
        old, new = self.initial_state()[0], arguments[0].hard_state if name == "save" else None
        if new is None or new.term != old.term or new.vote == old.vote:
            super().write(name, *arguments)


class WritesNothing(FileStorage):
    def write(self, *call):
        pass


class CompactedTermForgotten(FileStorage):
    def term(self, index):
        return 0 if index == self.first_index() - 1 else super().term(index)


class CoveredEntriesEmptied(FileStorage):
    def entries(self, lo, hi, max_size):
        covered = self.snapshot().metadata.index
        found = super().entries(lo, hi, max_size)
        return [Entry(one.type, one.term, one.index) if one.index <= covered else one for one in found]


class InitialStateNotJoint(FileStorage):
    def initial_state(self):
        hard_state, conf_state = super().initial_state()
        return hard_state, ConfState(conf_state.voters, conf_state.learners)


class LossyLog(OneFileLog):
    """Shows what was committed until it is opened again."""

    def __init__(self, loss, directory):
        self.loss = loss
        super().__init__(directory)

    def _append(self, value):
        super()._append([encode(after_loss(decode(fields), self.loss)) for fields in value])


class LateVoteNotSynced(OneFileLog):
    is_late_vote = False

    def commit(self, records):
        write = records[0]
        self.is_late_vote = False
        if len(records) == 1 and isinstance(write, Write) and write.hard_state and write.hard_state.vote:
            old = self.load(write.group).initial_state()[0]
            self.is_late_vote = old.term == write.hard_state.term and not old.vote
        super().commit(records)

    def _sync_file(self):
        if not self.is_late_vote:
            super()._sync_file()


files = SimpleNamespace(**{name: partial(LossyFile, loss) for name, loss in LOSSES.items()})
logs = SimpleNamespace(**{name: partial(LossyLog, loss) for name, loss in (LOSSES | RECORD_LOSSES).items()})
