"""Transaction: validates a batch of records, and applies it to a log store.

    records ─> Transaction ─┬─> the store's rows: entries, snapshots      written at once, undone if a check fails
                            └─> Contents: summaries, groups, identity     updated after the store has committed

All stores share the checks: a record raises ValueError if it breaks an invariant of `pyraft.disk.interface` or
retracts a promise of this node. A backend adds how rows are stored (`Rows`) and made durable (`CheckedStore`).
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Protocol

from pyraft import MemoryStorage, Storage, WritableStorage
from pyraft.disk.directory import raise_as_system_error, system_errors
from pyraft.disk.identity import MAX_ID, Identity
from pyraft.disk.interface import Admission, GroupRecord, Record, Write
from pyraft.util import forks
from pyraft.util.arguments import as_int
from raftpb import Entry, HardState, Snapshot, SnapshotMetadata


@dataclass(slots=True)
class LogSummary:
    """The hard state and index bounds of one group's log, which are known without reading its entries."""

    group: int
    term: int = 0
    vote: int = 0
    commit: int = 0
    offset: int = 0
    """Index of the last entry that was compacted."""
    offset_term: int = 0
    last: int = 0
    snapshot: int = 0

    def copy(self) -> LogSummary:
        """Return a copy. Every write calls this, and `dataclasses.replace` takes ten times as long."""
        return LogSummary(
            self.group, self.term, self.vote, self.commit, self.offset, self.offset_term, self.last, self.snapshot
        )

    def promises(self) -> tuple[int, ...]:
        """Return the term, vote, compaction point and snapshot index: everything but `last` and `commit`."""
        return self.term, self.vote, self.offset, self.offset_term, self.snapshot


@dataclass(slots=True)
class Contents:
    """All that a store holds, apart from entries and snapshots."""

    identity: Identity
    groups: Mapping[int, GroupRecord] = field(default_factory=dict)
    """The records by group number. The mapping is replaced and never mutated, since other threads may read it."""
    nodes: str = ""
    logs: dict[int, LogSummary] = field(default_factory=dict)
    """A summary of the log of each group that is not destroyed."""


class View(NamedTuple):
    """A store that is open for reading only."""

    contents: Contents
    load: Callable[[int], Storage]
    """Return the log of a group that is in `contents.logs`."""


class Rows(Protocol):
    """A backend's entries and snapshots, including the changes of the current transaction."""

    def term_at(self, group: int, index: int) -> int | None:
        """Return the term of an entry; None if it is not there."""
        ...

    def delete_entries(self, group: int, first: int, last: int) -> None:
        """Delete the group's entries with indexes in [first, last]."""
        ...

    def add_entries(self, group: int, entries: list[Entry]) -> None:
        """Append `entries` to the group's log."""
        ...

    def put_snapshot(self, group: int, snapshot: Snapshot) -> None:
        """Store the group's snapshot, replacing the previous one."""
        ...

    def delete_snapshot(self, group: int) -> None:
        """Delete the snapshot, if there is one."""
        ...


class Transaction:
    """The changes of one batch of records. `groups` and `logs` hold only the groups that the batch touches."""

    def __init__(self, before: Contents, rows: Rows) -> None:
        """Start a transaction on a store whose current contents are `before`."""
        self.identity = before.identity
        self.nodes = before.nodes
        self.groups: dict[int, GroupRecord] = {}
        self.logs: dict[int, LogSummary] = {}
        self._before = before
        self._rows = rows

    def add(self, record: Record) -> None:
        """Write one record. Raises ValueError if it breaks a rule: then the transaction must not be committed."""
        if isinstance(record, Write):
            self._write(record)
        elif isinstance(record, GroupRecord):
            self._record_group(record)
        elif isinstance(record, Admission):
            self._admit(record.cluster_id)
        else:
            self.nodes = record.text

    def refound(self, record: GroupRecord) -> None:
        """Give a group a new founding number (the id of its history). This is for recovery; `add` forbids it."""
        _check_range(record.founding)
        self._log(record.group)
        self.groups[record.group] = record

    def clear(self, group: int) -> None:
        """Empty a group's log and reset its hard state, which `add` forbids."""
        self._rows.delete_entries(group, 0, self._log(group).last)
        self._rows.delete_snapshot(group)
        self.logs[group] = LogSummary(group)

    # -- identity and groups

    def _admit(self, cluster_id: str) -> None:
        if not cluster_id or self.identity.cluster_id not in ("", cluster_id):
            raise ValueError(f"cluster id {cluster_id!r} cannot take the place of {self.identity.cluster_id!r}")
        self.identity = replace(self.identity, cluster_id=cluster_id)

    def _record_group(self, record: GroupRecord) -> None:
        _check_range(record.group, record.founding)
        group = as_int("group", record.group)
        known = self.groups.get(group) or self._before.groups.get(group)
        if known is not None:
            if known.is_destroyed and not record.is_destroyed:
                raise ValueError(f"group {group} was destroyed: expected another id for a new group")
            if record.name != known.name or known.founding not in (0, record.founding):
                raise ValueError(f"group {group} is {known} already; expected the same name and founding, got {record}")
        if record.is_destroyed and known is not None and not known.is_destroyed:
            self._rows.delete_entries(group, 0, self._log(group).last)
            self._rows.delete_snapshot(group)
            del self.logs[group]
        self.groups[group] = record
        if not record.is_destroyed:
            self._log(group)

    def _log(self, group: int) -> LogSummary:
        """Return this transaction's mutable copy of a group's LogSummary."""
        log = self.logs.get(group)
        if log is None:
            record = self.groups.get(group) or self._before.groups.get(group)
            if record is None or record.is_destroyed:
                raise ValueError(f"group {group} {'was never recorded' if record is None else 'was destroyed'}")
            before = self._before.logs.get(group)
            log = LogSummary(group) if before is None else before.copy()
            self.logs[log.group] = log
        return log

    # -- one group's log

    def _write(self, write: Write) -> None:
        log = self._log(write.group)
        if write.snapshot is not None:
            self._write_snapshot(write.snapshot, log)
        if write.entries:
            self._write_entries(list(write.entries), log)  # compiled `Rows` accept only a list
        if write.hard_state is not None:
            self._write_hard_state(write.hard_state, log)
        if write.compact_to > log.offset:
            self._compact(as_int("compact_to", write.compact_to), log)
        if log.commit > log.last:
            raise ValueError(f"group {log.group}: the commit index {log.commit} lies beyond the last entry {log.last}")

    def _write_hard_state(self, state: HardState, log: LogSummary) -> None:
        revoted = state.term == log.term and log.vote not in (0, state.vote)
        if state.term < log.term or state.commit < log.commit or revoted:
            raise ValueError(f"group {log.group}: {state} would take back what {log} promises")
        _check_range(state.term, state.vote)
        log.term, log.vote, log.commit = state.term, state.vote, state.commit

    def _write_snapshot(self, snapshot: Snapshot, log: LogSummary) -> None:
        index, term = snapshot.metadata.index, snapshot.metadata.term
        if index < log.snapshot:  # an equal index is allowed, to replace a damaged snapshot
            raise ValueError(f"group {log.group}: a snapshot at {index} is older than the one at {log.snapshot}")
        _check_range(index, term)
        if self._term(index, log) != term:
            if index <= log.commit:
                raise ValueError(f"group {log.group}: a snapshot at {index} contradicts the committed log")
            self._rows.delete_entries(log.group, 0, log.last)
            log.offset, log.offset_term, log.last = index, term, index
        log.snapshot = index
        log.commit = max(log.commit, index)
        self._rows.put_snapshot(log.group, snapshot)

    def _write_entries(self, entries: list[Entry], log: LogSummary) -> None:
        first = entries[0].index
        if not log.commit < first <= log.last + 1:
            raise ValueError(f"group {log.group}: entries from {first} on do not fit into {log}")
        term = self._term(first - 1, log) or 0
        for index, entry in enumerate(entries, first):
            if entry.index != index or entry.term < term:
                raise ValueError(f"group {log.group}: entry {entry.index} does not follow the one before it")
            term = entry.term
        _check_range(entries[-1].index, term)
        if first <= log.last:
            self._rows.delete_entries(log.group, first, log.last)
        self._rows.add_entries(log.group, entries)
        log.last = entries[-1].index

    def _compact(self, index: int, log: LogSummary) -> None:
        if index > log.snapshot:
            raise ValueError(f"group {log.group}: cannot compact to {index}, which is beyond the snapshot")
        term = self._term(index, log) or 0
        self._rows.delete_entries(log.group, log.offset + 1, index)
        log.offset, log.offset_term = index, term

    def _term(self, index: int, log: LogSummary) -> int | None:
        """Return the term at `index`; None if the index is outside the log."""
        return log.offset_term if index == log.offset else self._rows.term_at(log.group, index)


class CheckedStore:
    """A base class for log stores that validate writes with `Transaction`. After an error, it refuses all I/O."""

    def __init__(self, contents: Contents) -> None:
        """Start from the `contents` that were read at opening."""
        self._contents = contents
        self._is_usable = True

    @property
    def identity(self) -> Identity:
        """The identity of this node."""
        return self._contents.identity

    @property
    def groups(self) -> Mapping[int, GroupRecord]:
        """The records of all groups, by number. Later commits do not mutate the returned mapping."""
        return self._contents.groups

    @property
    def nodes(self) -> str:
        """The text of the last NodesRecord; empty if none was written."""
        return self._contents.nodes

    def commit(self, records: Sequence[Record]) -> None:
        """Write `records` atomically and in order. Raises like `LogStore.commit`."""
        sync = any(map(needs_sync, records))
        try:
            transaction = self._open_transaction(sync)
            for record in records:
                transaction.add(record)
            self._close_transaction(transaction, sync)
        except Exception as error:
            raise_as_system_error(error, self.place)
            raise

    def load(self, group: int) -> WritableStorage:
        """Return the log of `group` as it is now. Raises ValueError if the group was destroyed."""
        self._check_usable()
        record = self.groups.get(group)
        if record is None:
            return self._new_log(group)
        if record.is_destroyed:
            raise ValueError(f"group {group} was destroyed: nothing is left of its log")
        with system_errors(self.place):
            return self._read(group)

    @contextmanager
    def transaction(self, *, sync: bool) -> Iterator[Transaction]:
        """Yield a Transaction, and commit it when the block ends. With `sync`, the commit is durable."""
        with system_errors(self.place):
            transaction = self._open_transaction(sync)
            yield transaction
            self._close_transaction(transaction, sync)

    def _open_transaction(self, sync: bool) -> Transaction:
        self._check_usable()
        self._is_usable = False
        return self._begin(sync)

    def _close_transaction(self, transaction: Transaction, sync: bool) -> None:
        self._commit(transaction, sync)
        contents = self._contents
        contents.identity, contents.nodes = transaction.identity, transaction.nodes
        if transaction.groups:
            contents.groups = {**contents.groups, **transaction.groups}
        for group, record in transaction.groups.items():
            if record.is_destroyed:
                contents.logs.pop(group, None)
        contents.logs.update(transaction.logs)
        self._is_usable = True

    def _check_usable(self) -> None:
        forks.check(self)
        if not self._is_usable:
            raise RuntimeError("the log store is closed, or stopped at an earlier error; open it again")

    @property
    @abstractmethod
    def place(self) -> str:
        """The store's path or name, for error messages."""

    @abstractmethod
    def maintain(self) -> bool | None:
        """Do housekeeping between commits; return True to be called again even without a write."""

    @abstractmethod
    def close(self) -> None:
        """Close the store, and release its files and locks."""

    @abstractmethod
    def _begin(self, sync: bool) -> Transaction:
        """Prepare the backend for writing, and return a Transaction on its rows."""

    @abstractmethod
    def _commit(self, transaction: Transaction, sync: bool) -> None:
        """Commit the written rows together with the other changes in `transaction`."""

    @abstractmethod
    def _read(self, group: int) -> WritableStorage:
        """Load the log of an existing group."""

    def _new_log(self, group: int) -> WritableStorage:
        """Return an empty log for a group that is not recorded yet. The group keeps using it while it is open."""
        return MemoryStorage()


def needs_sync(record: Record) -> bool:
    """Return whether `record` must be synced before its write is acknowledged."""
    return record.sync if isinstance(record, Write) else isinstance(record, GroupRecord | Admission)


def restored(log: LogSummary, snapshot: Snapshot, entries: list[Entry]) -> MemoryStorage:
    """Build a MemoryStorage from a log's summary, its snapshot, and its entries offset+1 .. last."""
    storage = MemoryStorage()
    is_within = log.snapshot > log.offset
    base = Snapshot(b"", SnapshotMetadata(snapshot.metadata.conf_state, log.offset, log.offset_term))
    storage.apply_snapshot(base if is_within else snapshot)
    storage.append(entries)
    if is_within:
        storage.create_snapshot(log.snapshot, snapshot.metadata.conf_state, snapshot.data)
    storage.set_hard_state(HardState(log.term, log.vote, log.commit))
    return storage


def _check_range(*numbers: int) -> None:
    for number in numbers:
        if not 0 <= number <= MAX_ID:
            raise ValueError(f"expected a number in [0, 2^63), got {number}")
