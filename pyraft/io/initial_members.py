"""InitialMembers: the member list that a log was bootstrapped with. Peers compare their lists when they connect.

Bootstrap entries have term 1 on every node, so Raft's log matching cannot detect that two lists differ.

Most applications take a snapshot right after applying those entries; it has term 1 and one voter per entry. But a group
that was not bootstrapped can have a leader in term 1, which may take such a snapshot by chance and then add members. So
a snapshot's voters count as the complete list only once the next committed entry has a later term, or if `OwnMembers`
saw them appear before any peer connected.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile
from struct import Struct
from typing import Final, NamedTuple

from pyraft import RaftError, Storage
from pyraft.io.storage import SqliteStorage
from raftpb import ConfState, DecodeError, Entry, EntryType, decode_conf_change

_ID: Final = Struct("!Q")
_MAX_MEMBERS: Final = 64
_MAX_BYTES: Final = 64 * 1024


class InitialMembers(NamedTuple):
    """The known ids of a log's initial members. The default means unknown, as after a snapshot of later entries."""

    ids: frozenset[int] = frozenset()
    is_complete: bool = False
    """False if `ids` may lack members: a joining node can receive the bootstrap entries one by one."""
    is_blank: bool = False
    """True if the storage has neither entries nor members. Not sent to peers."""

    @staticmethod
    def read(storage: Storage) -> InitialMembers:
        """Return the initial members according to the log's first entries or its snapshot."""
        # The node itself reports storage failures, and another thread may compact the log.
        with suppress(RaftError, DecodeError):
            return _from_entries(storage) if storage.first_index() == 1 else _from_snapshot(storage)
        return InitialMembers()

    @staticmethod
    def decode(data: bytes) -> InitialMembers:
        """Decode the output of `encode`. Invalid data gives an empty list, meaning unknown."""
        if len(data) % _ID.size != 1 or len(data) > 1 + _MAX_MEMBERS * _ID.size:
            return InitialMembers()
        return InitialMembers(frozenset(id for (id,) in _ID.iter_unpack(data[1:])), data[0] == 1)

    def encode(self) -> bytes:
        """Return one byte for `is_complete`, and then the ids."""
        return bytes([self.is_complete]) + b"".join(map(_ID.pack, sorted(self.ids)))

    def contradicts(self, other: InitialMembers) -> bool:
        """Return True if the two lists certainly have different members."""
        return (self.is_complete and not other.ids <= self.ids) or (other.is_complete and not self.ids <= other.ids)


class OwnMembers:
    """The local node's initial members. Members added to a blank storage before any connection are from `bootstrap`."""

    def __init__(self, read: Callable[[], InitialMembers]) -> None:
        self._read = read
        self._is_new = read().is_blank
        self._bootstrapped: frozenset[int] = frozenset()

    def get(self) -> InitialMembers:
        """Return the initial members known so far. The first call must come before the node receives any message."""
        if self._is_new:
            self._is_new = False
            self._bootstrapped = self._read().ids
        return InitialMembers(self._bootstrapped, is_complete=True) if self._bootstrapped else self._read()


def _from_entries(storage: Storage) -> InitialMembers:
    last = storage.last_index()
    if last == 0:
        return InitialMembers(is_blank=not storage.initial_state()[1].voters)
    head = storage.entries(1, min(last, _MAX_MEMBERS) + 1, _MAX_BYTES)
    ids = [decode_conf_change(entry.data).node_id for entry in takewhile(_is_bootstrap_entry, head)]
    if not ids:
        return InitialMembers()
    has_had_no_leader = len(ids) == last and storage.initial_state()[0].term == 1
    return InitialMembers(frozenset(ids), len(ids) < len(head) or has_had_no_leader)


def _from_snapshot(storage: Storage) -> InitialMembers:
    compacted = storage.first_index() - 1
    if compacted > _MAX_MEMBERS or storage.term(compacted) != 1:  # Avoids reading a large snapshot.
        return InitialMembers()
    made = storage.snapshot_metadata() if isinstance(storage, SqliteStorage) else storage.snapshot().metadata
    voters = made.conf_state.voters
    if made.term != 1 or made.index != len(voters) or made.conf_state != ConfState(voters):
        return InitialMembers()
    if storage.initial_state()[0].commit <= made.index:
        return InitialMembers(frozenset(voters))
    if storage.term(made.index + 1) == 1:  # More initial members follow, or there was no bootstrap.
        return InitialMembers()
    return InitialMembers(frozenset(voters), is_complete=True)


def _is_bootstrap_entry(entry: Entry) -> bool:
    return entry.term == 1 and entry.type is EntryType.EntryConfChange
