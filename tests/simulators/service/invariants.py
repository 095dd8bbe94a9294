"""The invariants of keys, locks and jobs, and their checker, `Checker`."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, cast

from pyraft.service import Change, Held, Turn
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.process import PROCESS, Process
from tests.simulators.service.checked_run import Trace

FAILING_INVARIANTS: Final[Mapping[str, str]] = {
    "P25": "A command is never skipped once it has been acknowledged or a query has shown its effect.",
    "P26": "A command that was reported as skipped has no effect. No reader sees even a part of its changes.",
    "P27": "Members keep the same state whether a command fails on one, some or all of them.",
    "P28": "A command that fails on all members is skipped within a second. Once the application is fixed, the "
    "cluster always continues.",
}
"""The invariants of a seed's second cluster, whose commands fail (`failing_commands`)."""

REPORT_INVARIANTS: Final[Mapping[str, str]] = {
    "P30": "A report commits if it conflicts only with other transactions and needs less than half of its timeout.",
    "P31": "A report blocks a writer for little longer than one attempt of the report takes, even if keys in its "
    "range expire.",
    "P32": "When the reports have ended, writers commit as often as before.",
    "P33": "A page of keys that a transaction reads includes the transaction's own writes. The page has fewer keys "
    "than the requested `limit` only if no more keys follow. Its `more` field says whether more keys follow, and its "
    "`last` field says where to continue.",
}
"""The invariants of a seed's third cluster, where slow transactions run alongside writers (`long_transactions`)."""

INVARIANTS: Final[Mapping[str, str]] = {
    "P1": "A lock has at most one holder at a time, where each holder judges expiry by its own clock.",
    "P2": "Each holder of a lock gets a higher fencing token than the previous holder, even after a restore.",
    "P3": "No key expires before its time, and no job runs more often than its period allows.",
    "P4": "Each run of a job is claimed at most once, and the runs start in order.",
    "P5": "A watch delivers every change under its prefix exactly once and in order.",
    "P6": "Members with different application versions keep the same state. A new command can be used only once all "
    "members support it.",
    "P7": "A lock holder is interrupted when it loses the lock. A job is interrupted when its node is no longer the "
    "leader.",
    "P8": "After the faults, locks are granted, jobs run and keys expire.",
    "P9": "No call raises an error that it does not document, and no node fails.",
    "P10": "A key is deleted soon after its expiry time, even under a heavy write load or while a minority of the "
    "members is away.",
    "P11": "Each run of a job starts soon after it is due.",
    "P12": "If a lock holder dies, the lock is released soon after its `ttl` has passed.",
    "P13": "After a restore, no revision number is reused, and every watch from before the restore raises "
    "`HistoryLostError`.",
    "P14": "A snapshot contains exactly the state at its log index, and no node reports a problem with a snapshot.",
    "P15": "No update is lost. If a transaction reads and writes a key, nobody else changes it between the read and "
    "the commit.",
    "P16": "There is no write skew. A key that a transaction only reads is still unchanged when the transaction "
    "commits.",
    "P17": "There are no phantom reads. A range or page that a transaction has read still has the same keys at the "
    "commit.",
    "P18": "All values that one attempt of a transaction reads existed at the same moment, even if the attempt does "
    "not commit.",
    "P19": "A call to `transact` commits at most once.",
    "P20": "A commit applies all its writes and no others, and a record does not expire before its time.",
    "P21": "A transaction that was reported to have had no effect is never applied.",
    "P22": "An acknowledged commit is in the log, and each later transaction sees it.",
    "P23": "A transaction that is fenced by a lock commits only while the lock is still held with the same token.",
    "P24": "Without faults, a slow transaction commits within 12 attempts, even if other clients keep writing its key.",
    **FAILING_INVARIANTS,
    **REPORT_INVARIANTS,
    "P34": "A program that writes a record keeps the fields that it does not know, even if a newer program writes them "
    "at the same time.",
    "P35": "The pages of a table that nobody changes contain each of its keys exactly once and in order.",
}

SHOWN: Final = ("crashes", "locks held", "turns", "keys written")
"""The names of the counters in the summary line that a campaign prints at its end."""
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
    "commands during a snapshot": "a node has applied a command between its capture and the end of the writing",
    "changes of latency": "the network became slower or faster",
    "locks held at a high latency": "one way through the network took half a second or more",
    "late answers to a holder": "what was sent to the holder of a lock came late, and what it sent did not",
    "members added": "a joiner became a voter",
    "members removed": "a voter has left",
    "members replaced": "a joiner has taken the place of a voter",
    "restores": "a new cluster began with a backup",
    "watches that lost their history": "a watch from before a restore raised HistoryLostError",
    "levels raised": "a cluster that began at level 1 has reached the newest during the faults",
    "long leases timed": "one ended beside heavy writing, with no time excused",
    "turns timed": "one began with no time excused since the turn before",
    "dead holders timed": "the lock of one was released with no time excused",
    "transactions run again": "a function was repeated after a conflict",
    "transactions refused for the level": "one came at level 1",
    "commits with an unknown outcome": "transact raised an error with may_still_happen",
    "commits fenced off": "a transaction whose lock was released raised LockLostError",
    "crashes of all members just after an answer": "they returned with a program that fails at that command",
    "commands skipped": "one has failed on every member, and its caller got CommandError",
    "faults while a command waits for its verdict": "a node was killed or deployed then",
    "nodes stopped by a command that could not be skipped": "another member had run it, or may have",
    "records expired": "a key that a transaction had written with a ttl has expired",
    "slow transactions on a hot key": "one has committed beside a quick writer in another process",
    "reports beside writers": "one has read whole tables, and committed",
    "reports that expiry has defeated": "one has raised ContentionError, because keys kept expiring in its range",
    "pages around own writes": "a transaction has read one after its own inserts and deletions",
    "pages around a rival's change": "a transaction has read one, and read on after another's commit",
    "writes beside a newer model": "two programs with different classes have written one record at once",
    "leases timed while a member is away": "one ended with no time excused, while a member was of no use to the leader",
    "restarts from an own snapshot": "a node was killed just after it had made one",
    "restarts from an installed snapshot": "a node was killed just after it had got one from the leader",
    "snapshots with keys in several pieces": "the keys and values were larger than one piece",
    "snapshots with a field in slices": "a list of the state was longer than one slice",
    "digests of a window": "members were compared by a digest that covers a part of the state",
    "steps that left leases to the next": "more leases began or ended than one step of time handles",
    "pages cut by their size": "one had fewer keys than its limit, and more followed",
    "batches of several answers": "a watch has put one together, because an answer holds only so many changes",
    "watches beyond the history": "one went on from a revision that the replicated history had forgotten",
    "watches that fell too far behind": "one raised HistoryLostError without a restore",
}

TABLES: Final = "t/"
"""The prefix of the keys that transactions write. `serializability` checks their values."""

MAX_DRIFT: Final = 0.09
"""The maximum fraction by which a clock may run fast or slow."""


def virtual_loop() -> VirtualLoop:
    return cast(VirtualLoop, asyncio.get_running_loop())


def running_process() -> Process:
    """Return the simulated process (node or client) in which the caller runs."""
    process = PROCESS.get()
    assert process is not None
    return process


@dataclass(slots=True)
class Timeline:
    """The history of the keys in one cluster. A restore starts a new timeline."""

    revision: int
    """The revision up to which all changes are known."""
    expiries: dict[str, float | None] = field(default_factory=dict)
    """The earliest time at which each key may expire; None means never."""
    changes: dict[int, Change] = field(default_factory=dict)
    """The changes seen so far by watches of all keys, by revision."""
    has_ended: bool = False


@dataclass(slots=True)
class Watched:
    """A watch and the changes it has delivered."""

    timeline: Timeline
    process: Process
    prefix: str
    after: int
    brought: list[Change] = field(default_factory=list)
    is_open: bool = True


class Checker(Trace):
    """Checks what every process observes against the invariants.

    Times are simulation time unless stated otherwise. `drift` is the fraction by which the clocks of this run may be
    fast or slow.
    """

    def __init__(self, drift: float) -> None:
        super().__init__()
        self.drift = drift
        self.timeline = Timeline(1)
        self.turns: dict[str, int] = {}
        self.holders: dict[str, tuple[Held, Process]] = {}
        """The last holder of each lock."""
        self._highest = 0
        """The highest revision that any process has seen."""
        self._spent = 0
        """The value of `_highest` at the last restore."""
        self._timelines = [self.timeline]
        self._watches: list[Watched] = []
        self._acknowledged: list[Change] = []
        self._totals: dict[int, int] = {}

    # -- locks and jobs

    def hold(self, held: Held) -> None:
        """Record and check that the current process has acquired a lock."""
        self.note(f"hold {held.name} {held.token}", "locks held")
        if held.name in self.holders:
            last, its_process = self.holders[held.name]
            left = last.until - virtual_loop().now * its_process.clock_rate
            if left > 0:
                self.report("P1", f"{held} is granted while machine {its_process.machine} has {left:.3f} s of {last}")
            if held.token <= last.token:
                self.report("P2", f"{held} follows {last}")
            if last.until:
                self.note(f"ran out {last.token}", "leases that ran out")
        self.holders[held.name] = (held, running_process())

    def take(self, turn: Turn, every: float) -> None:
        """Record and check that the current process has started a run (`turn`) of a job."""
        name = turn.lock.name
        self.note(f"turn {name} {turn.number}", "turns")
        if turn.number <= self.turns.get(name, 0):
            self.report("P4", f"turn {turn.number} of {name} begins after turn {self.turns[name]}")
        if virtual_loop().now * (1 + self.drift) < (turn.number - 1) * every:
            self.report("P3", f"turn {turn.number} of {name}, which runs every {every} s, comes too early")
        self.turns[name] = turn.number
        self.hold(turn.lock)

    # -- keys

    def value(self, ttl: float | None) -> float | None:
        """Return the value to write to a key with this `ttl`: the earliest time at which the key may expire."""
        return None if ttl is None else virtual_loop().now + ttl / (1 + self.drift)

    def acknowledge(self, write: Change) -> None:
        """Record an acknowledged write."""
        self.note(f"set {write.key} {write.revision}", "keys written")
        self._highest = max(self._highest, write.revision)
        self._acknowledged.append(write)

    def begin_watch(self, prefix: str, back: int) -> Watched:
        """Record that the current process starts a watch, at most `back` changes before the last known change."""
        timeline = self.timeline
        after = timeline.revision - min(back, len(timeline.changes))
        self._watches.append(Watched(timeline, running_process(), prefix, after))
        return self._watches[-1]

    def see(self, watch: Watched, change: Change) -> None:
        """Record and check a change that a watch has delivered."""
        watch.brought.append(change)
        self._highest = max(self._highest, change.revision)
        timeline = watch.timeline
        if watch.prefix or change.revision <= timeline.revision:
            return
        if change.revision > timeline.revision + 1:
            invariant = "P13" if timeline.has_ended else "P5"
            self.report(invariant, f"a watch has skipped revision {timeline.revision + 1}, and brings {change}")
        timeline.revision = change.revision
        timeline.changes[change.revision] = change
        if change.key.startswith(TABLES):
            return
        if not change.is_deleted:
            timeline.expiries[change.key] = change.value
            return
        self.note(f"expired {change.key}", "keys expired")
        earliest = timeline.expiries.pop(change.key, None)
        if earliest is None or virtual_loop().now < earliest:
            self.report("P3", f"{change.key} has expired at {virtual_loop().now:.3f}; it had until {earliest}")

    def lose_history(self, watch: Watched) -> None:
        """Record a watch's HistoryLostError. Only a restore justifies it, since no run overflows the history."""
        self.note("history lost", "watches that lost their history")
        if not watch.timeline.has_ended:
            self.report("P5", f"a watch of {watch.prefix!r} after {watch.after} has lost its history without a restore")

    def check_watches(self) -> None:
        """Compare all watches and acknowledged writes with the known part of the timelines. Writes may be in flight."""
        known = {revision: change for one in self._timelines for revision, change in one.changes.items()}
        for write in self._acknowledged:
            if known.get(write.revision, write) != write:
                self.report("P5", f"{write} was acknowledged; watches have {known[write.revision]}")
        for watch in self._watches:
            prefix, after, timeline = watch.prefix, watch.after, watch.timeline
            seen = [one for one in watch.brought if one.revision <= timeline.revision]
            due = [one for one in timeline.changes.values() if one.revision > after and one.key.startswith(prefix)]
            if seen != due[: len(seen)]:
                got, expected = ([one.revision for one in changes] for changes in (seen, due))
                self.report("P5", f"a watch of {prefix!r} after {after} has the revisions {got}; expected {expected}")

    def has_lagging_watches(self) -> bool:
        """Return True if a watch that is still being read has not yet delivered a known change."""
        for watch in self._watches:
            if watch.is_open and watch.process.is_alive:
                reached = watch.brought[-1].revision if watch.brought else watch.after
                changes = watch.timeline.changes.values()
                if any(one.revision > reached and one.key.startswith(watch.prefix) for one in changes):
                    return True
        return False

    # -- restores

    def end_cluster(self) -> None:
        """Record that all nodes are gone and a backup is about to be restored. It may lack job runs and commands."""
        self.timeline.has_ended = True
        self._spent = self._highest
        self.turns.clear()
        self._totals.clear()

    def begin_cluster(self, revision: int, values: dict[str, float | None]) -> None:
        """Record that the restored cluster starts with `values`, and that its history begins after `revision`."""
        self.note(f"restored at {revision}", "restores")
        if revision <= self._spent:
            self.report(
                "P13", f"the new cluster goes on from revision {revision}; the old one had reached {self._spent}"
            )
        self.timeline = Timeline(revision, values)
        self._timelines.append(self.timeline)

    def has_old_watches(self) -> bool:
        """Return True if a watch from before a restore still waits for changes."""
        return any(one.timeline.has_ended and one.is_open and one.process.is_alive for one in self._watches)

    # -- versions

    def compare(self, node: int, changes: int, total: int) -> None:
        """Check that all nodes have the same `total` after the same number of state `changes`."""
        if self._totals.setdefault(changes, total) != total:
            self.report("P6", f"after {changes} changes node {node} has {total}, and another {self._totals[changes]}")
