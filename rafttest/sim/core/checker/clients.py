"""Checks the client invariants S18 to S20, by comparing requests, responses and the state machines' effects."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping

from rafttest.linearizability import Finding, Get, KeyValue, Operation, Put, Verdict, check
from rafttest.seeds.violation import Violation

KvOperation = Operation[Put | Get, Hashable]


class Once:
    """Checks at each step that a request takes effect at most once (S19)."""

    def __init__(self) -> None:
        self.offers: dict[bytes, int] = {}
        """How often a leader received each proposal, from its application or in a message, including duplicates."""
        self.commits: dict[bytes, int] = {}
        self.effects: dict[tuple[int, int], int] = {}
        """The log index at which each request took effect, keyed by (client, request number)."""

    def offered(self, data: bytes) -> None:
        """Count that a leader has received the proposal `data`."""
        self.offers[data] = self.offers.get(data, 0) + 1

    def committed(self, index: int, data: bytes) -> None:
        """Raise Violation if the proposal `data` has been committed more often than leaders received it."""
        times = self.commits[data] = self.commits.get(data, 0) + 1
        if times > self.offers.get(data, 0):
            offers = self.offers.get(data, 0)
            raise Violation("S19", f"{data!r} was given to leaders {offers} times; {index} is its entry number {times}")

    def took_effect(self, n: int, index: int, client: int, number: int) -> None:
        """Raise Violation if this request took effect at a different index on node `n` than on another node."""
        first = self.effects.setdefault((client, number), index)
        if first != index:
            raise Violation(
                "S19", f"request {number} of client {client} took effect at {first}, and at {index} on node {n}"
            )


def check_linearizable(history: Iterable[KvOperation], budget: int = 200_000) -> bool:
    """Check that the history is linearizable (S18). Return False if the check could not decide within `budget`.

    An unanswered write whose value was never read is ignored: it may not have happened, and any valid order that
    includes it stays valid without it.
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
    """Check that no acknowledged write was lost (S20).

    `lost` must be empty. For each key, every node must hold the value from its `acknowledged` index or a later one.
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
