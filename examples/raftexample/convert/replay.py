"""Apply a log of format 1 by the rules of the version that wrote it.

snapshot   "host" | crc | length | members and sessions, as JSON | the store (`store.first_format`)
entry      1 | node | nonce | low | (number | length | command) ...
change     one step; its context is JSON: [index of the change before, URLs, learners to promote, who asked]
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from pyraft.host import Request
from raftpb import ConfChangeType, DecodeError, Entry, EntryType, decode_change

from ..store import Store, first_format
from .old_directory import OldDirectory, of_another_application

_SNAPSHOT: Final = struct.Struct(">4sII")
_BATCH: Final = struct.Struct(">BQQQ")
_REQUEST: Final = struct.Struct(">QI")
_MAX_SESSIONS: Final = 256
_UNREADABLE: Final = (ValueError, KeyError, TypeError, AttributeError, struct.error, DecodeError)

_Sessions = dict[tuple[int, int], tuple[int, set[int]]]
"""By node and nonce, the least recently used first: the lowest number still waited for, and those that were applied."""


@dataclass(frozen=True, slots=True)
class OldMembers:
    """The members after the change at index `changed_at`. `promote`: learners that are to become voters."""

    changed_at: int = 0
    voters: frozenset[int] = frozenset()
    urls: Mapping[int, str] = field(default_factory=dict)
    """Of all members."""
    promote: frozenset[int] = frozenset()
    removed: frozenset[int] = frozenset()


def member_history(old: OldDirectory) -> list[OldMembers]:
    """Return the members in the snapshot, and after each change in the log. Raises ConversionError."""
    try:
        history = [_members_in_snapshot(old)]
        for entry in old.after_snapshot():
            if entry.type is not EntryType.EntryNormal and (after := _changed(history[-1], entry)) is not None:
                history.append(after)
    except _UNREADABLE as error:
        raise of_another_application(old.path, f"its members cannot be read ({error})") from error
    return history


def _members_in_snapshot(old: OldDirectory) -> OldMembers:
    if old.snapshot.is_empty():
        return OldMembers()
    saved = _split(old.snapshot.data)[0]["members"]
    urls = {int(id): url for id, url in saved["urls"].items()}
    voters = frozenset(old.snapshot.metadata.conf_state.voters)
    return OldMembers(saved["changed_at"], voters, urls, frozenset(saved["promote"]), frozenset(saved["removed"]))


def _changed(before: OldMembers, entry: Entry) -> OldMembers | None:
    """Return the members after a change; None if it was refused: a retry, overtaken, or the end of the last voter."""
    change = decode_change(entry).as_v2()
    (step,) = change.changes
    follows, urls, promote, _ = json.loads(change.context)
    if follows != before.changed_at:
        return None
    id = step.node_id
    now = replace(before, changed_at=entry.index, urls={**before.urls, **{int(one): urls[one] for one in urls}})
    if step.type is ConfChangeType.ConfChangeAddNode:
        return replace(now, voters=now.voters | {id}, promote=now.promote - {id})
    if step.type is not ConfChangeType.ConfChangeRemoveNode:  # a new learner, or a new URL
        return replace(now, promote=now.promote | set(promote))
    if now.voters == {id}:
        return None
    left = {one: url for one, url in now.urls.items() if one != id}
    return OldMembers(entry.index, now.voters - {id}, left, now.promote - {id}, now.removed | {id})


def replay_store(old: OldDirectory) -> Store:
    """Return the store after the last entry. A request that is in the log twice counts once. Raises ConversionError."""
    store = Store()
    sessions: _Sessions = {}
    try:
        if not old.snapshot.is_empty():
            header, state = _split(old.snapshot.data)
            if not state.startswith(first_format.MAGIC):
                raise ValueError("its snapshot is none of a key-value store")
            store.install(state)
            sessions = {(node, nonce): (low, set(done)) for node, nonce, low, done in header["sessions"]}
        for entry in old.after_snapshot():
            if entry.type is EntryType.EntryNormal and entry.data:
                _apply(store, entry, sessions)
    except _UNREADABLE as error:
        raise of_another_application(old.path, str(error)) from error
    return store


def _apply(store: Store, entry: Entry, sessions: _Sessions) -> None:
    for command in _new_commands(entry.data, sessions):
        is_known = command[:1] in (b"\x01", b"\x02")
        if not is_known or store.apply([Request(entry.index, entry.term, command)])[0] == first_format.NONSENSE:
            raise ValueError(f"entry {entry.index} is no command of a key-value store")


def _new_commands(data: bytes, sessions: _Sessions) -> Iterator[bytes]:
    """Yield the commands of an entry that were neither applied before nor given up by their sender."""
    _, node, nonce, sent_low = _BATCH.unpack_from(data)
    low, done = sessions.pop((node, nonce), (0, set()))
    low = max(low, sent_low)
    done = {number for number in done if number >= low}
    sessions[node, nonce] = (low, done)
    if len(sessions) > _MAX_SESSIONS:
        del sessions[next(iter(sessions))]
    position = _BATCH.size
    while position < len(data):
        number, length = _REQUEST.unpack_from(data, position)
        position += _REQUEST.size + length
        if number >= low and number not in done:
            done.add(number)
            yield data[position - length : position]


def _split(snapshot: bytes) -> tuple[Any, bytes]:
    """Return the header of a snapshot, and the state machine's part. Its row had a checksum already."""
    end = _SNAPSHOT.size + _SNAPSHOT.unpack_from(snapshot)[2]
    return json.loads(snapshot[_SNAPSHOT.size : end]), snapshot[end:]
