"""Records and checks the requests that a group's members apply, and the answers that its clients receive.

The first member that applies a request defines what belongs at this position. Every other member must agree, also after
restarts. A request is answered only after a member has applied it, so all clients can agree on this order.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pyraft.host import Request
from rafttest.host_sim.application import Call

Report = Callable[[str, str], None]
"""A callback that reports a violation, given the invariant's name and the details."""


@dataclass(frozen=True, slots=True)
class Applied:
    """One applied request: its log index and term, its unique `number`, and its reply."""

    index: int
    term: int
    number: int
    reply: bytes


class History:
    """One group's applied requests and client calls."""

    def __init__(self, report: Report) -> None:
        self.applied: list[Applied] = []
        self.places: dict[int, int] = {}
        """The position in `applied` of each applied request, by request number."""
        self._calls: list[Call] = []
        self._open: dict[int, tuple[bytes, float]] = {}
        """The data and start time of each request without an outcome yet, by request number."""
        self.acknowledged = 0
        self.reads = 0
        self._refused: set[int] = set()
        self._report = report

    def apply(self, node: int, place: int, requests: Sequence[tuple[int, Request]], replies: Sequence[bytes]) -> None:
        """Record and check that `node` applied `requests`, as (number, request) pairs, starting at position `place`."""
        for at, ((number, request), reply) in enumerate(zip(requests, replies, strict=True), place):
            one = Applied(request.index, request.term, number, bytes(reply))
            if at < len(self.applied):
                if self.applied[at] != one:
                    self._report("H1", f"node {node} applies {one} at place {at}, where {self.applied[at]} was")
            elif at > len(self.applied):
                self._report("H1", f"node {node} applies place {at}, and nobody has applied {len(self.applied)}")
            else:
                self._add(node, one)

    def _add(self, node: int, one: Applied) -> None:
        if one.number in self.places:
            before = self.applied[self.places[one.number]]
            self._report("H2", f"node {node} applies request {one.number} at {one.index}, and it was at {before.index}")
        if one.number in self._refused:
            self._report("H6", f"node {node} applies request {one.number}, which was refused for good")
        self.places[one.number] = len(self.applied)
        self.applied.append(one)

    # -- clients

    def calls(self) -> list[Call]:
        """Return the client calls with their answers, including requests whose outcome is unknown, but no refused
        ones.
        """
        return self._calls + [Call(data, None, begin, math.inf, False) for data, begin in self._open.values()]

    def calls_with_lost_replies(self) -> list[Call]:
        """Return the calls, of which those without an outcome have the reply that was applied, or else are left out."""
        return self._calls + [
            Call(data, self.applied[self.places[number]].reply, begin, math.inf, False)
            for number, (data, begin) in self._open.items()
            if number in self.places
        ]

    def ask(self, number: int, data: bytes, begin: float) -> None:
        """Record that a client has sent request `number`. Its outcome is unknown until `answer` or `refuse` is
        called.
        """
        self._open[number] = (data, begin)

    def answer(self, number: int, reply: bytes, end: float) -> None:
        """Record and check the reply to request `number`."""
        self.acknowledged += 1
        data, begin = self._open.pop(number)
        self._calls.append(Call(data, reply, begin, end, False))
        place = self.places.get(number)
        if place is None:
            self._report("H4", f"request {number} is answered by {reply!r}, and nobody has applied it")
        elif self.applied[place].reply != reply:
            self._report("H4", f"request {number} is answered by {reply!r}; its reply is {self.applied[place].reply!r}")

    def refuse(self, number: int) -> None:
        """Record that request `number` was definitely refused, so it must never be applied."""
        self._refused.add(number)
        del self._open[number]
        if number in self.places:
            self._report("H6", f"request {number} is refused for good, and it was applied")

    def read(self, node: int, floor: int, place: int, query: bytes, answer: bytes, begin: float, end: float) -> None:
        """Record a read that saw `place` applied requests on `node`.

        Report it as stale if that is less than `floor`, the number applied anywhere when the read began.
        """
        self.reads += 1
        self._calls.append(Call(query, answer, begin, end, True))
        if place < floor:
            self._report("H3", f"a reader on node {node} sees {place} requests; {floor} were applied when it asked")
