"""InitialMembers: the list that a log was bootstrapped with. Peers compare theirs when they connect.

Bootstrap entries have term 1 on every node, so Raft takes two different lists for the same entries.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import takewhile
from struct import Struct
from typing import Final, NamedTuple

from pyraft import RaftError, Storage
from raftpb import DecodeError, Entry, EntryType, decode_conf_change

_ID: Final = Struct("!Q")
_MOST_MEMBERS: Final = 64
_MOST_BYTES: Final = 64 * 1024


class InitialMembers(NamedTuple):
    """The default says that nothing is known, as after the bootstrap entries were compacted."""

    ids: frozenset[int] = frozenset()
    is_complete: bool = False
    """False if there may be more: a node that joins can receive the entries one by one."""

    @staticmethod
    def read(storage: Storage) -> InitialMembers:
        """Return what the beginning of a log says."""
        with suppress(RaftError, DecodeError):  # The node reports a failed storage, and a thread may compact it.
            last = storage.last_index()
            if storage.first_index() == 1 <= last:
                head = storage.entries(1, min(last, _MOST_MEMBERS) + 1, _MOST_BYTES)
                ids = [decode_conf_change(entry.data).node_id for entry in takewhile(_is_bootstrap_entry, head)]
                has_had_no_leader = len(ids) == last and storage.initial_state()[0].term == 1
                if ids:
                    return InitialMembers(frozenset(ids), len(ids) < len(head) or has_had_no_leader)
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


def _is_bootstrap_entry(entry: Entry) -> bool:
    return entry.term == 1 and entry.type is EntryType.EntryConfChange
