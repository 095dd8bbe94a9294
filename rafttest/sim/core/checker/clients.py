"""Client laws: S18, S19 and S20. The checks compare the requests of clients, their answers, and what the state machines
did.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping

from rafttest.linearizability import Finding, Get, KeyValue, Operation, Put, Verdict, check
from rafttest.seeds.violation import Violation

KvOperation = Operation[Put | Get, Hashable]


class Once:
    """Judge of S19, at each step."""

    def __init__(self) -> None:
        self.offers: dict[bytes, int] = {}
        """Number of times that each proposal was given to a leader, by its application or in a message, which may be a
        copy.
        """
        self.commits: dict[bytes, int] = {}
        self.effects: dict[tuple[int, int], int] = {}
        """Index at which each request changed the state, by client and number."""

    def offered(self, data: bytes) -> None:
        """Count that a leader is given a proposal."""
        self.offers[data] = self.offers.get(data, 0) + 1

    def committed(self, index: int, data: bytes) -> None:
        """Check an entry that is committed. Raises Violation if it is in the log too often."""
        times = self.commits[data] = self.commits.get(data, 0) + 1
        if times > self.offers.get(data, 0):
            offers = self.offers.get(data, 0)
            raise Violation("S19", f"{data!r} was given to leaders {offers} times; {index} is its entry number {times}")

    def took_effect(self, n: int, index: int, client: int, number: int) -> None:
        """Check that node `n` changed its state for this request at no other index than the other nodes. Raises
        Violation.
        """
        first = self.effects.setdefault((client, number), index)
        if first != index:
            raise Violation(
                "S19", f"request {number} of client {client} took effect at {first}, and at {index} on node {n}"
            )


def check_linearizable(history: Iterable[KvOperation], budget: int = 200_000) -> bool:
    """Check S18; False if it could not be decided.

    A write without answer whose value nobody read is left out: it may as well not have happened, and every order with
    it is one without it.
    """
    operations = list(history)
    seen = {(one.call.key, one.result) for one in operations if isinstance(one.call, Get)}
    decisive = [
        one
        for one in operations
        if not one.is_open() or (isinstance(one.call, Put) and (one.call.key, one.call.value) in seen)
    ]
    finding = check(KeyValue(), decisive, budget)
    if finding.verdict is Verdict.ILLEGAL:
        raise Violation("S18", _explain(finding))
    return finding.verdict is Verdict.LEGAL


def check_kept(
    acknowledged: Mapping[int, int], machines: Mapping[int, Mapping[int, tuple[int, int]]], lost: Iterable[bytes] = ()
) -> None:
    """Check S20: no acknowledged proposal is `lost`, and of each key every node has the value of the highest index that
    was `acknowledged`, or a later one.
    """
    missing = sorted(lost)
    if missing:
        raise Violation("S20", f"acknowledged and lost: {missing}")
    for n, values in machines.items():
        for key, index in acknowledged.items():
            _, there = values.get(key, (None, 0))
            if there < index:
                raise Violation("S20", f"key {key} was acknowledged at {index}; node {n} has it from {there}")


def _explain(finding: Finding[Put | Get, Hashable]) -> str:
    done = ", ".join(_describe(one) for one in finding.done[-6:])
    stuck = ", ".join(_describe(one) for one in finding.stuck[:6])
    return f"key {finding.key}: after {len(finding.done)} operations ({done}) none of these is possible: {stuck}"


def _describe(one: KvOperation) -> str:
    what = f"put {one.call.value}" if isinstance(one.call, Put) else f"get {one.result}"
    return f"{what} [{one.begin:g}, {one.end:g}]"
