"""SignsOfLife: data that is arriving from a node stands for the heartbeats that wait behind it.

A heartbeat overtakes what is queued, but not a frame that is on its way, and over a slow link one frame can take longer
than an election timeout. Meanwhile the receiver makes up the heartbeat, or the answer to one. These carry no commit
index and no context, so they commit nothing, confirm no read and renew no lease: they only keep elections away.

The data may be another group's, and this group may have lost its leader. So that is done only for a limited time.

That time is a minute. Data of a node that has closed the group does not count.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from raftpb import Message
from raftpb.enums import MSG_APP, MSG_APP_RESP, MSG_HEARTBEAT, MSG_HEARTBEAT_RESP, MSG_PRE_VOTE

_MOST_TIMEOUTS: Final = 60
"""Election timeouts for which heartbeats are made up: enough for the largest request at 64 KiB a second."""
_REAL: Final = (MSG_APP, MSG_APP_RESP, MSG_HEARTBEAT, MSG_HEARTBEAT_RESP)


class SignsOfLife:
    """The members of one group that are silent while their data arrives."""

    def __init__(self, id: int, timeout: int) -> None:
        """`timeout`: the election timeout in ticks."""
        self.silences: dict[int, int] = {}
        """By node, the ticks of that since its last real sign of life; while it is empty, `note` has nothing to do."""
        self._id = id
        self._first = max(1, timeout // 5)
        self._last = _MOST_TIMEOUTS * timeout

    def note(self, message: Message) -> None:
        """Take note of a message that has really come."""
        if message.type in _REAL:
            self.silences.pop(message.from_, None)
        elif message.type is MSG_PRE_VOTE and message.from_ in self.silences:  # it neither leads nor follows
            self.silences[message.from_] = self._last

    def make_up(self, ticks: int, congested: Collection[int], leader: int, term: int) -> list[Message]:
        """Return the messages to step after `ticks`, in which frames of the `congested` members were arriving."""
        messages = []
        for id in congested:
            if leader in (id, self._id):
                silence = self.silences[id] = self.silences.get(id, 0) + ticks
                if self._first <= silence < self._last:
                    messages.append(Message(MSG_HEARTBEAT if leader == id else MSG_HEARTBEAT_RESP, self._id, id, term))
        return messages
