"""Sessions: who has asked for what, and the replies, so that each request is applied once.

A request can reach the log several times: a node that waits in vain proposes it again, and a client whose node died
asks another. So each asker registers with the group first, by an entry of the log; its session gets a number that is
never given again. It numbers its requests. What was applied is remembered with its reply, until the asker says that it
does not wait for it any more (`low`).

Invariants:
    - Everything here is part of the replicated state: changed by the log alone, the same on every member, saved in
      snapshots.
    - A request of an unknown session is never applied: it was forgotten, and the request may be a late copy.

There are two tables of the same kind: sessions of processes, which the host makes for itself, and sessions of clients
(`Group.register_client`).

Source: thesis §6.3.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from time import sleep
from typing import Final

MAX_REPLIES: Final = 1024
"""Replies kept for one client session; the oldest are forgotten first, and a retry of such a request is refused."""

MAX_REPLY_BYTES: Final = 64 << 20
"""Bytes of replies kept for all client sessions; beyond that, the most silent sessions are forgotten."""

_LOOSE: Final = 64
"""After so many sessions a thread that decodes them lets the event loop work: compiled code would keep it waiting."""

_COUNT: Final = struct.Struct(">I")
_SESSION: Final = struct.Struct(">QQI")
_REPLY: Final = struct.Struct(">QBI")


class Refusal(IntEnum):
    """The reason why a committed request was not applied; the same on every member."""

    TERM_CHANGED = 1
    """Its entry has another term than it asked for."""
    SESSION_EXPIRED = 2
    """The client's session is not known."""
    REPLY_FORGOTTEN = 3
    """No reply to it is kept any more: it was applied before, or comes after too many later ones."""


Outcome = bytes | Refusal
"""The outcome of a request: the state machine's reply, or why it was not applied."""


class Session:
    """One asker: the outcome of each of its requests from `low` on that was decided."""

    __slots__ = ("encoded", "low", "outcomes")

    def __init__(self, low: int = 0, outcomes: dict[int, Outcome] | None = None) -> None:
        self.low = low
        self.outcomes: dict[int, Outcome] = outcomes if outcomes is not None else {}
        self.encoded = b""
        """The last result of `encode`; empty if the session may have changed since (`Sessions.use`)."""

    def forget_below(self, low: int) -> None:
        """Forget what the asker does not wait for any more."""
        if low <= self.low:
            return
        if low - self.low > len(self.outcomes):
            for number in [number for number in self.outcomes if number < low]:
                del self.outcomes[number]
        else:
            for number in range(self.low, low):
                self.outcomes.pop(number, None)
        self.low = low

    def limit(self, count: int) -> None:
        """Keep no more than `count` outcomes."""
        if len(self.outcomes) > count:
            self.forget_below(sorted(self.outcomes)[-count])

    def size(self) -> int:
        """Return the bytes that its outcomes have when they are encoded."""
        if self.encoded:
            return len(self.encoded) - _SESSION.size
        replies = [len(outcome) for outcome in self.outcomes.values() if isinstance(outcome, bytes)]
        return _REPLY.size * len(self.outcomes) + sum(replies)

    def encode(self, number: int) -> bytes:
        """Return it as bytes, as session `number`. Most sessions are silent, and are not encoded again."""
        if not self.encoded:
            outcomes, pack = self.outcomes, _REPLY.pack
            parts = [_SESSION.pack(number, self.low, len(outcomes))]
            for request in sorted(outcomes):
                outcome = outcomes[request]
                if isinstance(outcome, bytes):
                    parts += (pack(request, 0, len(outcome)), outcome)
                else:
                    parts.append(pack(request, outcome, 0))
            self.encoded = b"".join(parts)
        return self.encoded


class Sessions:
    """Sessions by number, the one that was silent longest first."""

    def __init__(self) -> None:
        self._sessions: dict[int, Session] = {}
        self._last: tuple[int, Session] | None = None
        """The session that has asked last, and its number."""

    def __len__(self) -> int:
        return len(self._sessions)

    def register(self, number: int, keep: int) -> None:
        """Begin session `number`, and forget the most silent ones beyond `keep`."""
        self._sessions[number] = Session()
        self._last = None
        while len(self._sessions) > max(1, keep):
            del self._sessions[next(iter(self._sessions))]

    def limit_bytes(self, limit: int) -> None:
        """Forget the most silent sessions until the outcomes of the others have about `limit` bytes at most. The one
        that has asked last stays, with its latest outcomes.
        """
        sizes = {number: session.size() for number, session in self._sessions.items()}
        total = sum(sizes.values())
        for number, size in sizes.items():
            if total <= limit:
                return
            if len(self._sessions) == 1:
                last = self._sessions[number]
                last.encoded = b""
                last.limit(max(1, len(last.outcomes) * limit // size))
                return
            del self._sessions[number]
            total -= size

    def use(self, number: int) -> Session | None:
        """Return a session that has just asked for something; None if it is not known."""
        if self._last is None or self._last[0] != number:
            session = self._sessions.pop(number, None)
            if session is None:
                return None
            self._sessions[number] = session
            self._last = (number, session)
        session = self._last[1]
        session.encoded = b""
        return session

    def find(self, number: int) -> Session | None:
        """Return a session, if it is known."""
        return self._sessions.get(number)

    def encode(self) -> bytes:
        """Return all of it as bytes, the same on every member."""
        parts = [session.encode(number) for number, session in self._sessions.items()]
        return _COUNT.pack(len(parts)) + b"".join(parts)

    def summary(self) -> bytes:
        """Return bytes that are the same on every member, and differ if the sessions do, but for the replies."""
        pack = _SESSION.pack
        return b"".join(
            [pack(number, session.low, len(session.outcomes)) for number, session in self._sessions.items()]
        )

    @staticmethod
    def decode(data: bytes, position: int = 0) -> tuple[Sessions, int]:
        """Read what `encode` wrote from `position` on; return it and where it ends. Raises ValueError."""
        sessions = Sessions()
        try:
            (count,) = _COUNT.unpack_from(data, position)
            position += _COUNT.size
            for place in range(count):
                if place % _LOOSE == 0:
                    sleep(0)
                number, session, position = _decode_session(data, position)
                sessions._sessions[number] = session
        except struct.error:
            raise ValueError("the sessions are cut short") from None
        return sessions, position


def _decode_session(data: bytes, position: int) -> tuple[int, Session, int]:
    """Return the number of the session that begins at `position`, the session, and where it ends. Raises ValueError,
    struct.error.
    """
    number, low, replies = _SESSION.unpack_from(data, position)
    position += _SESSION.size
    outcomes: dict[int, Outcome] = {}
    for _ in range(replies):
        request, refusal, length = _REPLY.unpack_from(data, position)
        position += _REPLY.size
        if position + length > len(data):
            raise ValueError("the sessions are cut short")
        outcomes[request] = Refusal(refusal) if refusal else data[position : position + length]
        position += length
    return number, Session(low, outcomes), position
