"""InitialMembers: the list that a log was bootstrapped with. Peers compare theirs when they connect.

Bootstrap entries have term 1 on every node, so Raft takes two different lists for the same entries.

Most loops make a snapshot as soon as they have applied those entries. It has term 1, and one voter for each entry. A
group that was not bootstrapped can have a leader in term 1, which may make such a snapshot by chance and then add more
members. So the voters of a snapshot are the whole list only once an entry of a later term is committed after them,
or if `OwnMembers` has seen them appear without a peer.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile
from struct import Struct
from typing import Final, NamedTuple

from pyraft import RaftError, Storage
from raftpb import ConfState, DecodeError, Entry, EntryType, decode_conf_change

_ID: Final = Struct("!Q")
_MOST_MEMBERS: Final = 64
_MOST_BYTES: Final = 64 * 1024


class InitialMembers(NamedTuple):
    """The default says that nothing is known, as after a snapshot of later entries."""

    ids: frozenset[int] = frozenset()
    is_complete: bool = False
    """False if there may be more: a node that joins can receive the entries one by one."""
    is_blank: bool = False
    """The storage has neither entries nor members. This is not sent."""

    @staticmethod
    def read(storage: Storage) -> InitialMembers:
        """Return what the beginning of a log says."""
        with suppress(RaftError, DecodeError):  # The node reports a failed storage, and a thread may compact it.
            return _from_entries(storage) if storage.first_index() == 1 else _from_snapshot(storage)
        return InitialMembers()

    @staticmethod
    def decode(data: bytes) -> InitialMembers:
        """Return what `encode` was called on. Other bytes say nothing."""
        if len(data) % _ID.size != 1 or len(data) > 1 + _MOST_MEMBERS * _ID.size:
            return InitialMembers()
        return InitialMembers(frozenset(id for (id,) in _ID.iter_unpack(data[1:])), data[0] == 1)

    def encode(self) -> bytes:
        """Return one byte for `is_complete`, and then the ids."""
        return bytes([self.is_complete]) + b"".join(map(_ID.pack, sorted(self.ids)))

    def contradicts(self, other: InitialMembers) -> bool:
        """Return True if the two lists certainly have different members."""
        return (self.is_complete and not other.ids <= self.ids) or (other.is_complete and not self.ids <= other.ids)


class OwnMembers:
    """A node's initial members. What a blank storage has gained before the first connection is from `bootstrap`."""

    def __init__(self, read: Callable[[], InitialMembers]) -> None:
        self._read = read
        self._is_new = read().is_blank
        self._bootstrapped: frozenset[int] = frozenset()

    def get(self) -> InitialMembers:
        """Return what is known. The first call must come before the node gets a message."""
        if self._is_new:
            self._is_new = False
            self._bootstrapped = self._read().ids
        return InitialMembers(self._bootstrapped, is_complete=True) if self._bootstrapped else self._read()


def _from_entries(storage: Storage) -> InitialMembers:
    last = storage.last_index()
    if last == 0:
        return InitialMembers(is_blank=not storage.initial_state()[1].voters)
    head = storage.entries(1, min(last, _MOST_MEMBERS) + 1, _MOST_BYTES)
    ids = [decode_conf_change(entry.data).node_id for entry in takewhile(_is_bootstrap_entry, head)]
    if not ids:
        return InitialMembers()
    has_had_no_leader = len(ids) == last and storage.initial_state()[0].term == 1
    return InitialMembers(frozenset(ids), len(ids) < len(head) or has_had_no_leader)


def _from_snapshot(storage: Storage) -> InitialMembers:
    compacted = storage.first_index() - 1
    if compacted > _MOST_MEMBERS or storage.term(compacted) != 1:  # This spares the read of a large snapshot.
        return InitialMembers()
    made = storage.snapshot().metadata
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
