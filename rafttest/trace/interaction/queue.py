"""The messages of a trace that wait to be delivered or dropped.

Commands take them by recipient, and must not pay for all that waits for an absent node. A test sees them as one list,
which it may change. So the list is sorted by recipient when a command takes from it, and joined when a test looks.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable
from itertools import chain, count
from operator import itemgetter

from raftpb.message import Message


class MessageQueue:
    """Messages in the order in which they were added."""

    def __init__(self) -> None:
        self._sorted: defaultdict[int, deque[tuple[int, Message]]] = defaultdict(deque)
        """The older messages by recipient, each with its place in the order of all."""
        self._listed: list[Message] = []
        """The newer messages."""
        self._places = count()

    def add(self, message: Message) -> None:
        self._listed.append(message)

    def as_list(self) -> list[Message]:
        """Return all messages, oldest first. Changes to the list count until the next `has` or `take`."""
        self._listed[:0] = [message for _, message in sorted(chain(*self._sorted.values()), key=itemgetter(0))]
        self._sorted.clear()
        return self._listed

    def has(self, to: int) -> bool:
        """Return True if a message waits for the node `to`."""
        return bool(self._waiting_for(to))

    def take(self, to: int, is_wanted: Callable[[Message], bool], most: int | None = None) -> list[Message]:
        """Remove and return the wanted messages for the node `to`, or only the oldest `most` of them."""
        waiting = self._waiting_for(to)
        taken: list[Message] = []
        kept = []
        while waiting and len(taken) != most:
            place, message = waiting.popleft()
            if is_wanted(message):
                taken.append(message)
            else:
                kept.append((place, message))
        waiting.extendleft(reversed(kept))
        return taken

    def _waiting_for(self, to: int) -> deque[tuple[int, Message]]:
        for message in self._listed:
            self._sorted[message.to].append((next(self._places), message))
        self._listed = []
        return self._sorted[to]
