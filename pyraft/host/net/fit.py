"""Whether entries fit into a message. An entry that does not would stay in the leader's log, and all that follows it.

The host and `pyraft.io.Transport` both keep this rule: a single entry is limited when it is proposed, and an append of
several is split when it is sent.
"""

from __future__ import annotations

from raftpb import Message, MessageType


def misfit(name: str, size: int, most: int, remedy: str) -> str | None:
    """Say what is wrong if the setting `name` allows entries of `size` bytes, and a message can carry only `most`."""
    if size <= most:
        return None
    return f"{name} is {size}; expected at most {most}, or larger {remedy}"


def split_append(m: Message) -> list[Message]:
    """Return two appends that do the work of `m` together; none if `m` is no append of several entries."""
    if m.type is not MessageType.MsgApp or len(m.entries) < 2:
        return []
    middle = len(m.entries) // 2
    last = m.entries[middle - 1]
    return [
        Message(m.type, m.to, m.from_, m.term, m.log_term, m.index, m.entries[:middle], m.commit),
        Message(m.type, m.to, m.from_, m.term, last.term, last.index, m.entries[middle:], m.commit),
    ]
