"""Ensures that entries fit into a message. An oversized entry could never be replicated, nor could any later entry.

The host and `pyraft.io.Transport` follow the same rule: the size of a single entry is limited when it is proposed, and
an oversized append of several entries is split when it is sent.
"""

from __future__ import annotations

from raftpb import Message, MessageType


def misfit(name: str, size: int, most: int, remedy: str) -> str | None:
    """Return an error text if the setting `name` allows entries of `size` bytes but a message holds only `most`."""
    if size <= most:
        return None
    return f"{name} is {size}; expected at most {most}, or larger {remedy}"


def split_append(m: Message) -> list[Message]:
    """Split the MsgApp `m` into two halves. Return an empty list if `m` is not a MsgApp with several entries."""
    if m.type is not MessageType.MsgApp or len(m.entries) < 2:
        return []
    middle = len(m.entries) // 2
    last = m.entries[middle - 1]
    return [
        Message(m.type, m.to, m.from_, m.term, m.log_term, m.index, m.entries[:middle], m.commit),
        Message(m.type, m.to, m.from_, m.term, last.term, last.index, m.entries[middle:], m.commit),
    ]
