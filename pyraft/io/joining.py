"""Merges outgoing messages, since a node answers each append, and a leader may send one for each answer."""

from __future__ import annotations

from typing import Final

from raftpb import Message
from raftpb.enums import MSG_APP, MSG_APP_RESP

_JOINED_BYTES: Final = 48 * 1024
"""Size limit of a merged append. It is below the chunk size, so merging does not delay heartbeats further."""
_AROUND_DATA: Final = 32
"""Maximum overhead in bytes of an encoded entry, beyond its data."""


def joined(messages: list[Message]) -> list[Message]:
    """Join consecutive appends to a peer, and keep only the last of consecutive acknowledgements.

    The messages to each peer keep their order. The given ones are not modified.
    """
    runs: list[list[Message]] = []
    open_runs: dict[int, list[Message]] = {}
    sizes: dict[int, int] = {}
    for m in messages:
        size = 0
        for entry in m.entries:
            size += len(entry.data) + _AROUND_DATA
        run = open_runs.get(m.to)
        if run is not None and sizes[m.to] + size <= _JOINED_BYTES and _continues(run[-1], m):
            run.append(m)
            sizes[m.to] += size
        else:
            open_runs[m.to] = run = [m]
            sizes[m.to] = size
            runs.append(run)
    return [_as_one(run) for run in runs]


def _continues(before: Message, m: Message) -> bool:
    if m.type is not before.type or m.term != before.term:
        return False
    if m.type is MSG_APP:
        return m.index == before.index + len(before.entries)
    return m.type is MSG_APP_RESP and not m.reject and not before.reject and m.index >= before.index


def _as_one(run: list[Message]) -> Message:
    first, last = run[0], run[-1]
    if len(run) == 1 or last.type is MSG_APP_RESP:
        return last
    entries = [entry for m in run for entry in m.entries]
    return Message(MSG_APP, first.to, first.from_, first.term, first.log_term, first.index, entries, last.commit)
