"""Checks that transactions are serializable in the order of the log.

Each value names the attempt that wrote it, so the checker compares only values: what a transaction function read, and
what the tables held just before its commit. It does not depend on revisions or on how a commit is encoded or validated.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from tests.simulators.service.invariants import Checker, virtual_loop
from tests.simulators.service.records import Cell, LogReader, Step, Writes


@dataclass(frozen=True, slots=True)
class Read:
    """A read of one key, or of all keys with the prefix `key`, and its result."""

    key: str
    got: dict[str, Cell]
    own: Writes
    """The writes that the attempt made before this read."""
    is_range: bool = False
    after: str = ""
    last: str | None = None
    """The last key of the page if more keys follow; otherwise None."""

    def of(self, tables: Mapping[str, Cell]) -> dict[str, Cell]:
        """Return the result that this read should have if the tables contain `tables`."""
        seen = {key: cell for key, cell in {**tables, **self.own}.items() if cell is not None}
        keys = [key for key in seen if (key.startswith(self.key) if self.is_range else key == self.key)]
        return {key: seen[key] for key in keys if self.after < key <= (self.last or key)}


@dataclass(slots=True, eq=False)
class Call:
    """A call of `transact`."""

    name: str
    oldest: int
    """The index of the oldest state in `Ledger._states` that the call may read: the last acknowledged commit's."""
    applied_at: int = 0
    """The log index of the call's commit in the current cluster; 0 if there is none."""
    refusal: str = ""
    """The error that reported the call as having no effect; empty if none."""


@dataclass(slots=True, eq=False)
class Attempt:
    """One execution of the function passed to `transact`."""

    call: Call
    number: int
    reads: list[Read] = field(default_factory=list)
    writes: Writes = field(default_factory=dict)
    """The attempt's writes. They are never all deletions."""
    fence: int = 0
    state: int = 0
    """The index in `Ledger._states` of the state after its commit; 0 if uncommitted."""

    def __str__(self) -> str:
        return f"attempt {self.number} ({self.call.name})"


class Ledger:
    """Records each transaction's reads, writes and outcome, and checks them against the log."""

    def __init__(self, checker: Checker, read_log: Callable[[], LogReader]) -> None:
        self._checker = checker
        self._read_log = read_log
        self._log = read_log()
        self._attempts: list[Attempt] = []
        self._states: list[tuple[int, dict[str, Cell]]] = [(0, {})]
        """Every state that the tables have had, with its log index. A restore appends an earlier state again."""
        self._lineage = [0]
        """The indexes in `_states` of the current state and its ancestors."""
        self._acknowledged = 0

    # -- what callers see

    def begin_call(self, name: str) -> Call:
        """Record that the current process calls `transact`."""
        return Call(name, self._acknowledged)

    def begin_attempt(self, call: Call) -> Attempt:
        """Record that the transaction function of `call` starts another attempt."""
        self._attempts.append(Attempt(call, len(self._attempts)))
        return self._attempts[-1]

    def see(self, attempt: Attempt, read: Read) -> None:
        """Record a read, and check that all reads of the attempt match one state of the tables."""
        self.catch_up()
        attempt.reads.append(read)
        for number in reversed(range(len(self._states))):
            if all(one.of(self._states[number][1]) == one.got for one in attempt.reads):
                if number < attempt.call.oldest:
                    self._checker.report("P22", f"{attempt} misses a commit that was acknowledged before: {read}")
                return
        self._checker.report("P18", f"the tables never held what {attempt} has read: {attempt.reads}")

    def acknowledge(self, call: Call, number: int) -> None:
        """Record and check that `transact` returned the result of attempt `number`."""
        self.catch_up()
        attempt = self._attempts[number]
        self._checker.note(f"returned {attempt}", "transactions")
        if attempt.call is not call or (attempt.writes and not attempt.state):
            self._checker.report("P22", f"{call.name} has returned the result of {attempt}, which is not in the log")
        self._acknowledged = max(self._acknowledged, attempt.state)

    def refuse(self, call: Call, error: Exception) -> None:
        """Record that `transact` raised an error that guarantees that the call never takes effect."""
        self.catch_up()
        call.refusal = f"{type(error).__name__}: {error}"
        self._check_refusal(call)

    def _check_refusal(self, call: Call) -> None:
        if call.refusal and call.applied_at:
            self._checker.report("P21", f"{call.name} is applied at index {call.applied_at}, but raised {call.refusal}")

    # -- what the log says

    def catch_up(self) -> None:
        """Check the requests that were applied since the previous call."""
        for step in self._log.steps():
            before = self._states[-1][1]
            after = {key: cell for key, cell in {**before, **step.changes}.items() if cell is not None}
            self._add_state(step.index, after)
            writers = sorted({cell.attempt for cell in step.changes.values() if cell is not None})
            for number in writers:
                self._check_commit(self._attempts[number], step, before)
            writes = self._attempts[writers[0]].writes if writers else {}
            self._check_writes(step.index, {**before, **writes}, after)

    def _add_state(self, index: int, tables: dict[str, Cell]) -> None:
        self._lineage.append(len(self._states))
        self._states.append((index, tables))

    def _check_commit(self, attempt: Attempt, step: Step, before: dict[str, Cell]) -> None:
        call, report = attempt.call, self._checker.report
        if call.applied_at:
            report("P19", f"{call.name} is applied at index {call.applied_at}, and as {attempt} at {step.index}")
        call.applied_at, attempt.state = step.index, len(self._states) - 1
        self._check_refusal(call)
        if attempt.fence and attempt.fence != step.holder:
            report("P23", f"{attempt} is fenced by token {attempt.fence}, and commits while {step.holder} has the lock")
        for read in attempt.reads:
            held = read.of(before)
            for key in sorted(key for key in held | read.got if held.get(key) != read.got.get(key)):
                is_phantom = read.is_range and (key in held) != (key in read.got)
                invariant = "P17" if is_phantom else "P15" if key in attempt.writes else "P16"
                got = f"has read {read.got.get(key)} for {key}"
                report(invariant, f"{attempt} {got}, which had {held.get(key)} before its commit at index {step.index}")

    def _check_writes(self, index: int, expected: Writes, after: dict[str, Cell]) -> None:
        """Check that a request made only one attempt's writes, apart from removing keys that were due to expire."""
        for key in sorted({*expected, *after}):
            due, got = expected.get(key), after.get(key)
            if got is None and due is not None and due.expiry is not None and due.expiry <= virtual_loop().now:
                self._checker.note(f"expired {key}", "records expired")
            elif got != due:
                self._checker.report("P20", f"after index {index}, {key} has {got}; expected {due}")

    def restore(self, index: int) -> None:
        """Record that a restore discarded the log entries after `index`. Call `catch_up` before the restore."""
        self._lineage = [number for number in self._lineage if self._states[number][0] <= index]
        self._add_state(*self._states[self._lineage[-1]])
        for attempt in self._attempts:
            if attempt.call.applied_at > index:
                attempt.call.applied_at = 0
        self._log = self._read_log()
        for _ in self._log.steps():
            pass
