"""Runs a transaction. Its operations are first tried on a draft, so that one past a limit changes nothing."""

from __future__ import annotations

from collections import Counter
from itertools import filterfalse, islice
from typing import Final

from pyraft.blocks.history import MAX_BYTES, MAX_EVENTS, Event

from . import formats
from .commands import (
    DELETE,
    GET,
    IF_ABSENT,
    IF_PRESENT,
    IF_REVISION,
    NUMBER_BYTES,
    PUT,
    PUT_LEASED,
    Item,
    Limit,
    Outcome,
    Reply,
    Result,
    decode_command,
    done,
)
from .contents import Contents

MAX_DELETED_KEYS: Final = MAX_EVENTS // 2
MAX_DELETED_BYTES: Final = MAX_BYTES // 2
"""The most keys that one revision deletes, and their total length, so that it fits the history. A lease has no more."""
MAX_READ_BYTES: Final = 1 << 20


class _RefusedError(Exception):
    def __init__(self, outcome: Outcome, detail: int = 0) -> None:
        self.outcome = outcome
        self.detail = detail


def run(contents: Contents, command: bytes, max_bytes: int) -> tuple[bytes, list[Event]]:
    """Change the keys, and return the encoded reply, and the changes, which the caller makes the next revision."""
    try:
        conditions, operations, otherwise = decode_command(command)
    except ValueError:
        return Reply(Outcome.NONSENSE).encode(command), []
    has_failed = False
    for place, condition in enumerate(conditions):
        if not _holds(contents, condition):
            if otherwise is None:
                return Reply(Outcome.CONDITION_FAILED, contents.revision_of(condition[1]), place).encode(command), []
            operations, has_failed = otherwise, True
            break
    draft = _Draft(contents)
    try:
        for operation in operations:
            draft.run(operation)
        draft.check_room(max_bytes)
    except _RefusedError as refusal:
        return Reply(refusal.outcome, contents.revision, refusal.detail).encode(command), []
    events = draft.commit()
    revision = contents.revision + bool(events)
    if has_failed or draft.results:
        return Reply(Outcome.DONE, revision, has_failed).encode(command, draft.results), events
    return done(revision, command), events


def _holds(contents: Contents, condition: Item) -> bool:
    kind, key, value = condition
    pair = contents.pairs.get(key)
    if kind == IF_ABSENT:
        return pair is None
    if pair is None:
        return False
    if kind == IF_REVISION:
        return pair[1] == int.from_bytes(value)
    return kind == IF_PRESENT or pair[0] == value


class _Draft:
    """The changes and results of the operations so far. No key is written twice, nor put below a deleted prefix."""

    __slots__ = ("_contents", "_deleted_bytes", "_deleted_keys", "_leased", "_read_bytes", "_writes", "results")

    def __init__(self, contents: Contents) -> None:
        self.results: list[Result] = []
        self._contents = contents
        self._writes: dict[bytes, bytes | None] = {}
        """The new value of each key that changes; None if it is deleted."""
        self._leased: dict[bytes, int] = {}
        self._deleted_keys = self._deleted_bytes = self._read_bytes = 0

    def run(self, operation: Item) -> None:
        kind, key, value = operation
        if kind == PUT:
            self._writes[key] = value
        elif kind == DELETE:
            self._delete(key)
        elif kind == PUT_LEASED:
            self._leased[key] = id = int.from_bytes(value[:NUMBER_BYTES])
            if id not in self._contents.leases.by_id:
                raise _RefusedError(Outcome.NO_LEASE)
            self._writes[key] = value[NUMBER_BYTES:]
        elif kind == GET:
            self._get(key)
        else:
            self._delete_prefix(key, int.from_bytes(value))

    def _delete(self, key: bytes) -> None:
        if key in self._contents.pairs and key not in self._writes:
            self._writes[key] = None
            self._deleted_keys += 1
            self._deleted_bytes += len(key)

    def _delete_prefix(self, prefix: bytes, limit: int) -> None:
        keys = filterfalse(self._writes.__contains__, self._contents.keys_below(prefix))
        found = dict.fromkeys(islice(keys, min(limit or MAX_DELETED_KEYS + 1, MAX_DELETED_KEYS + 1)))
        self._writes |= found
        self._deleted_keys += len(found)
        self._deleted_bytes += sum(map(len, found))
        if self._deleted_keys > MAX_DELETED_KEYS:
            raise _RefusedError(Outcome.TOO_LARGE, Limit.DELETED)
        self.results.append(Result(deleted=len(found), has_more=next(keys, None) is not None))

    def _get(self, key: bytes) -> None:
        contents = self._contents
        if key not in self._writes and (pair := contents.pairs.get(key)):
            found = Result(key, pair[0], pair[1], contents.leases.of_key.get(key, 0))
        elif (value := self._writes.get(key)) is not None:
            found = Result(key, value, contents.revision + 1, self._leased.get(key, 0))
        else:
            found = Result(key)
        self._read_bytes += len(found.value)
        if self._read_bytes > MAX_READ_BYTES:
            raise _RefusedError(Outcome.TOO_LARGE, Limit.READ)
        self.results.append(found)

    def check_room(self, max_bytes: int) -> None:
        """Refuse the draft if a revision, a lease or the store cannot hold it."""
        contents, growth = self._contents, 0
        # A command without results may be of an older format, which had no such limit.
        if self.results and (self._deleted_keys > MAX_DELETED_KEYS or self._deleted_bytes > MAX_DELETED_BYTES):
            raise _RefusedError(Outcome.TOO_LARGE, Limit.DELETED)
        if self._leased:
            self._check_leases()
        if len(self._writes) == self._deleted_keys:
            return
        for key, value in self._writes.items():
            if value is not None:
                growth += contents.growth(key, value)
            elif contents.format >= formats.COUNTS_DELETIONS:
                growth -= contents.size_of(key)
        if growth > 0 and contents.size + growth > max_bytes:
            raise _RefusedError(Outcome.FULL)

    def _check_leases(self) -> None:
        leases, counts, lengths = self._contents.leases, Counter[int](), Counter[int]()
        for key in self._writes:
            for id, sign in ((leases.of_key.get(key, 0), -1), (self._leased.get(key, 0), 1)):
                counts[id] += sign
                lengths[id] += sign * len(key)
        for id in self._leased.values():
            lease = leases.by_id[id]
            if len(lease.keys) + counts[id] > MAX_DELETED_KEYS or lease.key_bytes + lengths[id] > MAX_DELETED_BYTES:
                raise _RefusedError(Outcome.TOO_LARGE, Limit.ATTACHED)

    def commit(self) -> list[Event]:
        """Change the keys, and return the changes."""
        contents, revision = self._contents, self._contents.revision + 1
        leases = contents.leases
        events: list[Event] = []
        for key, value in self._writes.items():
            events.append((revision, key, value))
            if leases.of_key:
                leases.detach(key)
            if value is not None:
                contents.put(key, value, revision)
        if self._deleted_keys:
            contents.delete_all([key for key, value in self._writes.items() if value is None])
        for key, id in self._leased.items():
            leases.attach(key, id)
        return events
