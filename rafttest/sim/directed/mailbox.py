"""Mailbox: messages that wait until a test delivers or drops them.

    waiting          sent, and neither delivered nor dropped
    held             waiting, and skipped by `run_until_idle`: only `deliver` delivers it
    cut              lost when sent

Messages are selected by type, sender and receiver. An omitted criterion matches everything. `deliver`, `drop` and
`duplicate` raise ScheduleError if no message matches.
"""

from __future__ import annotations

from dataclasses import dataclass

from raftpb.enums import MessageType
from raftpb.message import Message
from rafttest.sim.core.context import describe


class ScheduleError(ValueError):
    """A step of the schedule is not possible in the current state. Correct the schedule."""


@dataclass(frozen=True, slots=True)
class Which:
    """A message filter by type, sender and receiver. None matches any value."""

    type: MessageType | None
    from_: int | None
    to: int | None

    def takes(self, m: Message) -> bool:
        """Return True if `m` matches this filter."""
        return self.type in {None, m.type} and self.from_ in {None, m.from_} and self.to in {None, m.to}


class Mailbox:
    """Holds the messages in flight. A subclass implements their delivery (`arrive`) and the event log (`note`)."""

    def __init__(self) -> None:
        self.mailbox: list[Message] = []
        """The messages in flight, oldest first."""
        self._cut: list[Which] = []
        self._held: list[Which] = []

    def note(self, text: str) -> None:
        """Add a line to the schedule's event log."""
        raise NotImplementedError

    def arrive(self, m: Message, at: int | None = None) -> None:
        """Deliver `m` to its receiver, or to node `at` if that is given."""
        raise NotImplementedError

    def post(self, m: Message) -> None:
        """Send a message; it is lost if its link is cut."""
        if any(one.takes(m) for one in self._cut):
            self.note(f"lost {describe(m)}")
        else:
            self.mailbox.append(m)

    def deliver(
        self, type: MessageType | None = None, from_: int | None = None, to: int | None = None
    ) -> list[Message]:
        """Deliver and return the matching messages, including those that are held."""
        taken = self._take(Which(type, from_, to))
        for m in taken:
            self.remove(m)
            self.arrive(m)
        return taken

    def drop(self, type: MessageType | None = None, from_: int | None = None, to: int | None = None) -> list[Message]:
        """Drop and return the matching messages. You can still deliver them later with `arrive`."""
        taken = self._take(Which(type, from_, to))
        for m in taken:
            self.note(f"drop {describe(m)}")
            self.remove(m)
        return taken

    def duplicate(
        self, type: MessageType | None = None, from_: int | None = None, to: int | None = None
    ) -> list[Message]:
        """Queue a second copy of each matching message. Return the messages, which you can also pass to `arrive`."""
        taken = self._take(Which(type, from_, to))
        for m in taken:
            self.note(f"duplicate {describe(m)}")
            self.mailbox.append(m)
        return taken

    def hold(self, type: MessageType | None = None, from_: int | None = None, to: int | None = None) -> None:
        """Keep matching messages from being delivered automatically, until `release`."""
        self.note(f"hold {type} {from_}->{to}")
        self._held.append(Which(type, from_, to))

    def release(self) -> None:
        """Cancel all `hold` calls."""
        self._held.clear()

    def is_held(self, m: Message) -> bool:
        """Return True if `m` matches a `hold`, and so is not delivered automatically."""
        return any(one.takes(m) for one in self._held)

    def cut(self, type: MessageType | None = None, from_: int | None = None, to: int | None = None) -> None:
        """Drop matching messages that are sent from now on, until `heal`."""
        self.note(f"cut {type} {from_}->{to}")
        self._cut.append(Which(type, from_, to))

    def part(self, a: int, b: int) -> None:
        """Cut the link between two nodes, both ways."""
        self.cut(from_=a, to=b)
        self.cut(from_=b, to=a)

    def isolate(self, n: int) -> None:
        """Cut all links from and to node `n`."""
        self.cut(from_=n)
        self.cut(to=n)

    def heal(self) -> None:
        """Restore all links that were cut."""
        self.note("heal")
        self._cut.clear()

    def remove(self, m: Message) -> None:
        """Remove `m` from the mailbox. It is matched by identity, so equal messages stay."""
        del self.mailbox[next(place for place, one in enumerate(self.mailbox) if one is m)]

    def _take(self, which: Which) -> list[Message]:
        taken = [m for m in self.mailbox if which.takes(m)]
        if not taken:
            raise ScheduleError(f"no message in flight matches {which}; in flight: {self.mailbox}")
        return taken
