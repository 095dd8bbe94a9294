"""Mailbox: messages that wait until a test delivers or drops them.

    waiting          sent, and neither delivered nor dropped
    held             waiting, and not delivered while everything runs: only by name
    cut              lost when sent

Messages are chosen by type, sender and receiver. If one of these is not given, it can be any. If no message is found,
ScheduleError is raised.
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
    """Choice of messages by type, sender and receiver; None: any."""

    type: MessageType | None
    from_: int | None
    to: int | None

    def takes(self, m: Message) -> bool:
        """True if `m` is one of them."""
        return self.type in {None, m.type} and self.from_ in {None, m.from_} and self.to in {None, m.to}


class Mailbox:
    """Messages on their way. A class that derives from it says how they arrive, and keeps the scenario."""

    def __init__(self) -> None:
        self.mailbox: list[Message] = []
        """On its way, oldest first."""
        self._cut: list[Which] = []
        self._held: list[Which] = []

    def note(self, text: str) -> None:
        """Add an event to the scenario."""
        raise NotImplementedError

    def arrive(self, m: Message, at: int | None = None) -> None:
        """Let `m` reach its receiver, or node `at`."""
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
        """Deliver these messages, also those that are held."""
        taken = self._take(Which(type, from_, to))
        for m in taken:
            self.remove(m)
            self.arrive(m)
        return taken

    def drop(self, type: MessageType | None = None, from_: int | None = None, to: int | None = None) -> list[Message]:
        """Lose these messages. They are returned, and may `arrive` after all."""
        taken = self._take(Which(type, from_, to))
        for m in taken:
            self.note(f"drop {describe(m)}")
            self.remove(m)
        return taken

    def duplicate(
        self, type: MessageType | None = None, from_: int | None = None, to: int | None = None
    ) -> list[Message]:
        """Copy these messages, so that each is on its way twice. They are returned, to `arrive` at any time later."""
        taken = self._take(Which(type, from_, to))
        for m in taken:
            self.note(f"duplicate {describe(m)}")
            self.mailbox.append(m)
        return taken

    def hold(self, type: MessageType | None = None, from_: int | None = None, to: int | None = None) -> None:
        """Hold such messages from now on, until `release`."""
        self.note(f"hold {type} {from_}->{to}")
        self._held.append(Which(type, from_, to))

    def release(self) -> None:
        """Hold nothing any more."""
        self._held.clear()

    def is_held(self, m: Message) -> bool:
        """True if `m` does not arrive by itself."""
        return any(one.takes(m) for one in self._held)

    def cut(self, type: MessageType | None = None, from_: int | None = None, to: int | None = None) -> None:
        """Lose such messages from now on, until `heal`."""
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
        """Mend all links."""
        self.note("heal")
        self._cut.clear()

    def remove(self, m: Message) -> None:
        """Remove this very copy."""
        del self.mailbox[next(place for place, one in enumerate(self.mailbox) if one is m)]

    def _take(self, which: Which) -> list[Message]:
        taken = [m for m in self.mailbox if which.takes(m)]
        if not taken:
            raise ScheduleError(f"no such message is on its way: {which}; there are {self.mailbox}")
        return taken
