"""The Hypothesis state machine of `check_storage`. It checks that the core reads back what the application wrote."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate, zip_longest

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from pyraft import NO_LIMIT, Ready
from pyraft.disk.interface import GroupRecord, Write
from raftpb import Entry
from rafttest.storage import tour
from rafttest.storage.as_log_store import for_storage, is_compaction
from rafttest.storage.edges import check_outside
from rafttest.storage.invariants import BrokenLawError, demand
from rafttest.storage.life import try_function
from rafttest.storage.model import GroupState, ReadyWrite
from rafttest.storage.moves import next_write
from rafttest.storage.steps import Step, chosen, noted_steps, steps
from rafttest.storage.written_storage import WrittenStorage

_FIXED_WRITES = 100


def check(make: Callable[[], WrittenStorage], options: settings | None) -> None:
    try_function(make, WrittenStorage)
    machine = type("StorageMachine", (_StorageMachine,), {"new": staticmethod(make)})
    run_state_machine_as_test(machine, settings=chosen(options))
    long_run = machine()
    _check_fixed_history(long_run, _random_writes(long_run))
    _check_fixed_history(machine(), tour.writes())


def _random_writes(machine: _StorageMachine) -> Iterator[Write]:
    """Yield one long history. Hypothesis starts with short ones, so a few examples may miss some kind of write."""
    draw = random.Random(0).randrange
    for _ in range(_FIXED_WRITES):
        yield next_write(machine.expected, draw)


def _check_fixed_history(machine: _StorageMachine, writes: Iterable[Write]) -> None:
    chance = random.Random(0)
    with noted_steps() as done:
        machine.begin()
        for write in writes:
            step = Step([write])
            done.append(step)
            machine.write_step(step)
            machine.read(chance)


class _StorageMachine(RuleBasedStateMachine):
    """Runs a storage and its model side by side, and compares them."""

    new: Callable[[], WrittenStorage]

    @initialize()
    def begin(self) -> None:
        self.storage = self.new()
        self.expected = GroupState(GroupRecord(1, "group", 1))
        self.given: list[tuple[list[Entry], list[Entry]]] = []

    @rule(data=st.data())
    def write(self, data: st.DataObject) -> None:
        """Write a random Ready or application snapshot, then check all reads."""
        step = data.draw(steps(lambda draw: Step([next_write(self.expected, draw)])))
        self.write_step(step)
        self.read(random.Random(data.draw(st.integers(0, 99), label="read")))

    def write_step(self, step: Step) -> None:
        """Apply the write in `step` to the storage and to the model. Skip a write that only compacts the log."""
        write = next(record for record in step.records if isinstance(record, Write))
        if is_compaction(write):
            return
        write = for_storage(write)
        if isinstance(write, ReadyWrite):
            self.storage.save(Ready(entries=write.entries, hard_state=write.hard_state, snapshot=write.snapshot))
            self.expected = self.expected.with_write(write)
        else:
            self._keep(write)
        for got, copy in self.given:
            demand("entries", got == copy, "a list that entries() returned was modified by a later write")

    def _keep(self, write: Write) -> None:
        """Store an application snapshot. The storage decides how much of the log to compact."""
        if write.snapshot is None:
            return
        metadata = write.snapshot.metadata
        self.storage.keep_snapshot(metadata.index, metadata.conf_state, write.snapshot.data)
        first, before = self.storage.first_index(), self.expected.offset + 1
        demand(
            "bounds",
            before <= first <= metadata.index + 1,
            f"expected a first index from {before} to {metadata.index + 1} after a snapshot there, got {first}",
        )
        self.expected = self.expected.with_write(Write(1, snapshot=write.snapshot, compact_to=first - 1))

    def read(self, chance: random.Random) -> None:
        """Check every kind of read that the core makes against the model."""
        expected, storage = self.expected, self.storage
        bounds = (storage.first_index(), storage.last_index())
        demand("bounds", bounds == (expected.offset + 1, expected.last), f"got {bounds}, expected {_range(expected)}")
        _demand_equal("snapshot", "snapshot()", storage.snapshot(), expected.snapshot)
        state = (expected.hard_state, expected.snapshot.metadata.conf_state)
        _demand_equal("initial state", "initial_state()", storage.initial_state(), state)
        for index in range(expected.offset, expected.last + 1):
            term = storage.term(index)
            demand("terms", term == expected.term(index), f"got {term} for {index}, expected {expected.term(index)}")
        check_outside(storage)
        if expected.entries:
            self._read_all(expected.offset + 1, expected.last + 1)
            low = expected.offset + 1 + chance.randrange(len(expected.entries))
            self._read_entries(low, low + 1 + chance.randrange(expected.last + 1 - low), chance)

    def _read_all(self, low: int, high: int) -> list[Entry]:
        """Check a read of [low, high) without a size limit, and return the model's entries in that range."""
        held = list(self.expected.entries[low - self.expected.offset - 1 : high - self.expected.offset - 1])
        got = self.storage.entries(low, high, NO_LIMIT)
        for found, expected in zip_longest(got, held):
            _demand_equal("entries", f"[{low}, {high})", found, expected)
        self.given = [*self.given[-7:], (got, list(got))]
        return held

    def _read_entries(self, low: int, high: int, chance: random.Random) -> None:
        held = self._read_all(low, high)
        sizes = [entry.encoded_size() for entry in held]
        count = 1 + chance.randrange(len(held))
        for limit in (0, sum(sizes[:count]) - 1, sum(sizes[:count])):
            fits = max(1, sum(total <= limit for total in accumulate(sizes)))
            limited = self.storage.entries(low, high, limit)
            problem = f"[{low}, {high}) within {limit} bytes: got {len(limited)} entries, expected {fits}"
            demand("size limit", list(limited) == held[:fits], problem)


def _range(state: GroupState) -> tuple[int, int]:
    return state.offset + 1, state.last


def _demand_equal(invariant: str, what: str, got: object, expected: object) -> None:
    if got != expected:
        raise BrokenLawError(invariant, f"{what}: got {_shortened(got)}, expected {_shortened(expected)}")


def _shortened(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 600 else f"{text[:300]} ... {len(text) - 600} more characters ... {text[-300:]}"
