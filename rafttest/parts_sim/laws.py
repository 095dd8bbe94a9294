"""The laws of keys, locks and jobs, and the judge that checks them."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Mapping
from typing import Final, cast

from pyraft.service import Change, Held, Turn
from rafttest.host_sim.system.loop import VirtualLoop
from rafttest.host_sim.system.process import PROCESS, Process
from rafttest.sim.checker.violation import Violation

LAWS: Final[Mapping[str, str]] = {
    "P1": "a lock has one holder at a time, by the holders' own clocks",
    "P2": "each holder of a lock has a higher token than the one before",
    "P3": "no key expires before its time, and no job runs more often than its period allows",
    "P4": "a turn of a job is claimed once, and turns come in order",
    "P5": "a watch has every change below its prefix, once and in order",
    "P6": "members of mixed versions stay equal, and a new command waits until all have it",
    "P7": "a holder that has lost its lock, and a job whose node does not lead, are interrupted",
    "P8": "after the faults, locks are granted, jobs run and keys expire",
    "P9": "no call raises an error that it does not document, and no node fails",
}

COVERAGE_POINTS: Final[Mapping[str, str]] = {
    "locks lost": "a holder was interrupted",
    "leases that ran out": "a lock went to the next holder although the last had not released it",
    "keys expired": "a watch has seen the expiry of a key",
    "conflicts": "a compare-and-set was refused",
    "jobs cancelled": "a run was cancelled on a node that had lost its leadership",
    "turns of clients": "a client has claimed a turn",
    "commands refused for their version": "a command of version 2 came before the upgrade",
    "upgrades refused": "a member ran version 1",
    "rollbacks": "a node went back to version 1",
    "snapshots": "a node has made one on demand, to start from it later",
}

MOST_DRIFT: Final = 0.09
"""The share by which a clock may run too fast or too slow."""


def virtual_loop() -> VirtualLoop:
    """Return the loop of the run."""
    return cast(VirtualLoop, asyncio.get_running_loop())


class Judge:
    """Hears what every process sees. Its times are those of the simulation, unless they say otherwise."""

    def __init__(self) -> None:
        self.violation: Violation | None = None
        self.is_broken = asyncio.Event()
        self.counts: dict[str, int] = {}
        self.trace: list[str] = []
        self.changes: dict[int, Change] = {}
        """All changes of keys, by revision, as far as a watch of all keys has brought them."""
        self.turns: dict[str, int] = {}
        self._holders: dict[str, tuple[Held, Process]] = {}
        self._expiries: dict[str, float | None] = {}
        """The earliest time at which each key may expire; None: never."""
        self._watches: list[tuple[str, int, list[Change]]] = []
        self._acknowledged: list[Change] = []
        self._totals: dict[int, int] = {}

    def note(self, text: str, point: str = "") -> None:
        """Add an event to the trace, and count a coverage point."""
        process = PROCESS.get()
        self.trace.append(f"{virtual_loop().now:.6f} {'' if process is None else f'[{process.machine}] '}{text}\n")
        if point:
            self.counts[point] = self.counts.get(point, 0) + 1

    def trace_hash(self) -> str:
        """Return the hash of all events."""
        return hashlib.blake2b("".join(self.trace).encode(), digest_size=16).hexdigest()

    def report(self, law: str, detail: str) -> None:
        """End the run: a law is broken."""
        if self.violation is None:
            self.violation = Violation(law, detail)
            self.note(f"violation {law}")
            self.is_broken.set()

    # -- locks and jobs

    def hold(self, held: Held) -> None:
        """The running process has entered the block of a lock."""
        process = PROCESS.get()
        assert process is not None
        self.note(f"hold {held.name} {held.token}", "locks held")
        if held.name in self._holders:
            last, its_process = self._holders[held.name]
            left = last.until - virtual_loop().now * its_process.clock_rate
            if left > 0:
                self.report("P1", f"{held} is granted while machine {its_process.machine} has {left:.3f} s of {last}")
            if held.token <= last.token:
                self.report("P2", f"{held} follows {last}")
            if last.until:
                self.note(f"ran out {last.token}", "leases that ran out")
        self._holders[held.name] = (held, process)

    def take(self, turn: Turn, every: float) -> None:
        """The running process has begun a turn of a job."""
        name = turn.lock.name
        self.note(f"turn {name} {turn.number}", "turns")
        if turn.number <= self.turns.get(name, 0):
            self.report("P4", f"turn {turn.number} of {name} begins after turn {self.turns[name]}")
        if virtual_loop().now * (1 + MOST_DRIFT) < (turn.number - 1) * every:
            self.report("P3", f"turn {turn.number} of {name}, which runs every {every} s, comes too early")
        self.turns[name] = turn.number
        self.hold(turn.lock)

    # -- keys

    @staticmethod
    def value(ttl: float | None) -> float | None:
        """Return the value for a key that is about to be written: the earliest time of its expiry."""
        return None if ttl is None else virtual_loop().now + ttl / (1 + MOST_DRIFT)

    def acknowledge(self, key: str, value: float | None, revision: int) -> None:
        """A write has returned."""
        self.note(f"set {key} {revision}", "keys written")
        self._acknowledged.append(Change(key, value, revision))

    @property
    def revision(self) -> int:
        """The revision up to which all changes are known."""
        return len(self.changes) + 1

    def begin_watch(self, prefix: str, after: int) -> list[Change]:
        """Return the list to which a watch adds what it brings; `check_watches` looks at it."""
        self._watches.append((prefix, after, []))
        return self._watches[-1][2]

    def see(self, change: Change) -> None:
        """A watch of all keys, which began at a known revision, has brought a change."""
        if change.revision > self.revision + 1:
            self.report("P5", f"a watch has skipped revision {self.revision + 1}, and brings {change}")
        if change.revision != self.revision + 1:
            return
        self.changes[change.revision] = change
        if not change.is_deleted:
            self._expiries[change.key] = change.value
            return
        self.note(f"expired {change.key}", "keys expired")
        earliest = self._expiries.pop(change.key, None)
        if earliest is None or virtual_loop().now < earliest:
            self.report("P3", f"{change.key} has expired at {virtual_loop().now:.3f}; it had until {earliest}")

    def check_watches(self) -> None:
        """Compare all watches and acknowledged writes with `changes`, as far as that goes: a write may still come."""
        for write in self._acknowledged:
            if write.revision <= self.revision and self.changes.get(write.revision) != write:
                self.report("P5", f"{write} was acknowledged; watches have {self.changes.get(write.revision)}")
        for prefix, after, brought in self._watches:
            seen = [one for one in brought if one.revision <= self.revision]
            due = [one for one in self.changes.values() if one.revision > after and one.key.startswith(prefix)]
            if seen != due[: len(seen)]:
                got, expected = ([one.revision for one in changes] for changes in (seen, due))
                self.report("P5", f"a watch of {prefix!r} after {after} has the revisions {got}; expected {expected}")

    # -- versions

    def compare(self, node: int, changes: int, total: int) -> None:
        """A node has this `total` after so many changes of its state."""
        if self._totals.setdefault(changes, total) != total:
            self.report("P6", f"after {changes} changes node {node} has {total}, and another {self._totals[changes]}")
