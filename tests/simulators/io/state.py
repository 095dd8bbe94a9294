"""State: the state machine of all programs."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from zlib import crc32

from raftpb import ConfState, Entry, EntryType, Snapshot


@dataclass(frozen=True, slots=True)
class State:
    """`digest` covers every applied entry in its order, and `tags` names the writes among them."""

    index: int = 0
    digest: int = 0
    tags: tuple[int, ...] = ()

    def after(self, entry: Entry) -> State:
        """Return the state with `entry` applied."""
        digest = crc32(entry.data, crc32(b"%d %d" % (entry.index, entry.term), self.digest))
        tag = tag_of(entry)
        return replace(self, index=entry.index, digest=digest, tags=(*self.tags, tag) if tag else self.tags)

    def encode(self, padding: int) -> bytes:
        """Return the data of a snapshot. The padding depends on the state, so pieces of two snapshots differ."""
        return json.dumps([self.index, self.digest, self.tags]).encode() + b"\n" + _padding(self.digest, padding)

    @staticmethod
    def of(snapshot: Snapshot) -> State:
        """Return the state in `snapshot`. Raises ValueError if its data is not what `encode` has returned."""
        if not snapshot.metadata.index:
            return State()
        head, _, padding = snapshot.data.partition(b"\n")
        index, digest, tags = json.loads(head)
        if index != snapshot.metadata.index or padding != _padding(digest, len(padding)):
            raise ValueError(f"the snapshot at {snapshot.metadata.index} has other data; it begins with index {index}")
        return State(index, digest, tuple(tags))


def command(tag: int, size: int = 0) -> bytes:
    """Return a write of at least `size` bytes."""
    return (b"%d " % tag).ljust(size, b".")


def tag_of(entry: Entry) -> int:
    """Return the tag of the write in `entry`; 0 if it is no write."""
    is_write = entry.type is EntryType.EntryNormal and entry.data
    return tag_in(entry.data) if is_write else 0


def tag_in(data: bytes) -> int:
    """Return the tag that `command` was given."""
    return int(data[: data.index(b" ")])


def members_of(conf_state: ConfState) -> list[int]:
    """Return all voters and learners."""
    return sorted({*conf_state.voters, *conf_state.voters_outgoing, *conf_state.learners})


def _padding(digest: int, size: int) -> bytes:
    return digest.to_bytes(4) * (size // 4)
