"""Probes: entries that are on their way to a follower are not sent again with each heartbeat.

Until a follower has answered an append, the core repeats it whenever the follower answers a heartbeat: ten copies a
second of up to a mebibyte, just where a link or a disk is slow. Here the repetitions lose their entries. The answer to
an empty append tells the leader as much, and it comes after the answer to the first.
"""

from __future__ import annotations

from raftpb import Message


class Probes:
    """The last append with entries that each follower was sent, and has not answered."""

    def __init__(self) -> None:
        self._sent: dict[int, tuple[int, int]] = {}
        """Its term, and the index that it follows."""

    def thin(self, append: Message) -> Message:
        """Return what to send for `append`, which has entries."""
        place = (append.term, append.index)
        if self._sent.get(append.to) != place:
            self._sent[append.to] = place
            return append
        return Message(
            append.type, append.to, append.from_, append.term, append.log_term, append.index, commit=append.commit
        )

    def forget(self, id: int) -> None:
        """Let the next append to node `id` be whole: it has answered, or something was lost."""
        self._sent.pop(id, None)
