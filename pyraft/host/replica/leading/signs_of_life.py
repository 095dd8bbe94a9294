"""Treats data that is arriving from a node as a substitute for the heartbeats stuck behind it.

A heartbeat overtakes queued messages but not a frame in transit, and on a slow link one frame can take longer than an
election timeout. Meanwhile the receiver synthesizes the heartbeat or its response. These carry no commit index or
context, so they commit nothing, confirm no read and renew no lease. They only prevent elections.

The data may belong to another group while this group has lost its leader, so this is limited to 60 election timeouts (a
minute by default). Data from a node that has closed the group does not count.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from raftpb import Message
from raftpb.enums import MSG_APP, MSG_APP_RESP, MSG_HEARTBEAT, MSG_HEARTBEAT_RESP, MSG_PRE_VOTE

_MAX_TIMEOUTS: Final = 60
"""Election timeouts for which heartbeats are synthesized: enough for the largest request at 64 KiB a second."""
_REAL: Final = (MSG_APP, MSG_APP_RESP, MSG_HEARTBEAT, MSG_HEARTBEAT_RESP)


class SignsOfLife:
    """Synthesizes heartbeats for the members of one group that are silent while their data arrives."""

    def __init__(self, id: int, timeout: int) -> None:
        """Set up for node `id`. `timeout` is the election timeout in ticks."""
        self.silences: dict[int, int] = {}
        """By node, the ticks of congestion since its last real append, heartbeat or response. If empty, `note` can be
        skipped.
        """
        self._id = id
        self._first = max(1, timeout // 5)
        self._last = _MAX_TIMEOUTS * timeout

    def note(self, message: Message) -> None:
        """Record a message that was really received."""
        if message.type in _REAL:
            self.silences.pop(message.from_, None)
        elif message.type is MSG_PRE_VOTE and message.from_ in self.silences:  # the sender neither leads nor follows
            self.silences[message.from_] = self._last

    def make_up(self, ticks: int, congested: Collection[int], leader: int, term: int) -> list[Message]:
        """Return the synthetic messages to step after `ticks` in which frames from the `congested` members arrived."""
        messages = []
        for id in congested:
            if leader in (id, self._id):
                silence = self.silences[id] = self.silences.get(id, 0) + ticks
                if self._first <= silence < self._last:
                    messages.append(Message(MSG_HEARTBEAT if leader == id else MSG_HEARTBEAT_RESP, self._id, id, term))
        return messages
