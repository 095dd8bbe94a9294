"""The Hypothesis state machine of `check_log_store`. It commits both valid records and records that must be refused."""

from __future__ import annotations

import random
import tempfile
from contextlib import closing
from pathlib import Path

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from pyraft import WritableStorage
from pyraft.disk.interface import GroupRecord, LogStore, Record, Write
from pyraft.util import native
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata
from rafttest.storage import tour
from rafttest.storage.invariants import BrokenLawError, demand
from rafttest.storage.life import OpenStore, try_function
from rafttest.storage.model import StoreState, read_log
from rafttest.storage.moves import next_batch
from rafttest.storage.promises import Promises, compare, show
from rafttest.storage.recording import describe
from rafttest.storage.steps import Step, batches, chosen, noted_steps, refused_batch, refused_batches
from rafttest.storage.values import Draw, entries, noise

_FIXED_HISTORIES = 2
_FIXED_BATCHES = 30
_GROUPS = 1000
_LARGE = 1 << 20


def check(open_store: OpenStore, options: settings | None) -> None:
    with scratch() as home:
        try_function(open_store, LogStore, Path(home, "node"))
    machine = type("LogStoreMachine", (_LogStoreMachine,), {"open_store": staticmethod(open_store)})
    run_state_machine_as_test(machine, settings=chosen(options))
    for seed in range(_FIXED_HISTORIES):
        _check_fixed_history(machine(), random.Random(seed).randrange)
    _check_tour(machine())
    _check_sizes(open_store)


def _check_tour(machine: _LogStoreMachine) -> None:
    """Commit the fixed batches from the `tour` module, reopening the store after each."""
    with noted_steps() as done:
        try:
            machine.begin()
            for batch in tour.batches(machine.expected.cluster_id):
                step = Step(batch)
                done.append(step)
                machine.commit_step(step)
                done.append("reopen")
                machine.reopen()
        finally:
            machine.teardown()


def _check_fixed_history(machine: _LogStoreMachine, draw: Draw) -> None:
    """Run one long history. Hypothesis starts with short ones, so a few examples may miss some kind of record."""
    with noted_steps() as done:
        try:
            machine.begin()
            for number in range(1, _FIXED_BATCHES + 1):
                step = Step(next_batch(machine.expected, draw))
                done.append(step)
                machine.commit_step(step)
                if number % 10 == 0:
                    done.append("reopen")
                    machine.reopen()
            step = refused_batch(machine.expected, draw)
            done.append(step)
            machine.refuse_step(step)
        finally:
            machine.teardown()


class _LogStoreMachine(RuleBasedStateMachine):
    """Runs a store and its model side by side, and compares them."""

    open_store: OpenStore

    @initialize()
    def begin(self) -> None:
        self.home = scratch()
        self.store = self._open()
        self.expected = StoreState(self.store.identity.cluster_id)
        self.held: dict[int, WritableStorage] = {}
        compare(show(self.store), self.expected)

    @property
    def _directory(self) -> Path:
        return Path(self.home.name, "node")

    def _open(self) -> LogStore:
        try:
            return self.open_store(self._directory)
        except Exception as error:
            raise BrokenLawError("opening", f"{type(error).__name__}: {error}") from error

    @rule(data=st.data())
    def commit(self, data: st.DataObject) -> None:
        self.commit_step(data.draw(batches(self.expected), label="commit"))

    def commit_step(self, step: Step) -> None:
        """Commit these records, and compare the store with the model."""
        batch = step.records
        self.store.maintain()
        try:
            self.store.commit(batch)
        except Exception as error:
            raise BrokenLawError("refusals", f"a valid batch was refused: {type(error).__name__}: {error}") from error
        before, self.expected = self.expected, self.expected.with_batch(batch)
        compare(show(self.store), self.expected)
        for record in batch:
            before = before.with_batch([record])
            if isinstance(record, Write) and record.group in self.held:
                log, snapshot = self.held[record.group], record.snapshot
                if snapshot is not None and snapshot.metadata.index == log.snapshot().metadata.index:
                    del self.held[record.group]  # a host reloads a log whose snapshot was damaged
                else:
                    _keep(log, record, before.groups[record.group].hard_state)
        self._load_new()
        self._compare_held()

    def _load_new(self) -> None:
        """Load the logs of new groups into `held`, and drop the logs of destroyed groups."""
        alive = [id for id, group in self.expected.groups.items() if not group.record.is_destroyed]
        self.held = {id: self.held[id] if id in self.held else self.store.load(id) for id in alive}

    def _compare_held(self) -> None:
        """Compare previously loaded logs with the model, because a store may read their contents lazily."""
        for group, log in self.held.items():
            expected = self.expected.groups[group]
            found = read_log(expected.record, log)
            demand("entries", found == expected, f"group {group}: a log loaded earlier has {found.entries}")

    @rule()
    def reopen(self) -> None:
        before = Promises().opened(self.store.identity, self.expected)
        self.store.close()
        del self.store
        self.store = self._open()
        before.opening().check(self.store.identity, show(self.store))
        self.held = {}
        self._load_new()

    @rule(data=st.data())
    def refuse(self, data: st.DataObject) -> None:
        """Commit a batch whose last record is invalid, and check that no part of the batch is stored."""
        self.refuse_step(data.draw(refused_batches(self.expected), label="commit"))

    def refuse_step(self, step: Step) -> None:
        """Commit these records, which the store must refuse."""
        try:
            self.store.commit(step.records)
        except ValueError:
            try:
                self.reopen()
            except BrokenLawError as broken:
                raise BrokenLawError("whole batches", f"part of a refused batch was stored; {broken}") from broken
            return
        except Exception as error:
            problem = f"{step.refused}: expected ValueError, got {type(error).__name__}: {error}"
            raise BrokenLawError("refusals", problem) from error
        demand("refusals", False, f"{step.refused} was accepted: {describe(step.records[-1])}")

    def teardown(self) -> None:
        if hasattr(self, "store"):
            self.store.close()
        if hasattr(self, "home"):
            self.home.cleanup()


def _keep(log: WritableStorage, write: Write, state: HardState) -> None:
    """Apply `write` to a previously loaded log, as a host does. `state` is the hard state after `write`."""
    if write.snapshot is not None:
        metadata = write.snapshot.metadata
        is_there = log.first_index() - 1 <= metadata.index <= log.last_index()
        if is_there and log.term(metadata.index) == metadata.term:
            log.create_snapshot(metadata.index, metadata.conf_state, write.snapshot.data)
        else:
            log.apply_snapshot(write.snapshot)
    log.append(write.entries)
    log.set_hard_state(state)
    if write.compact_to >= log.first_index():
        log.compact(write.compact_to)


def _check_sizes(open_store: OpenStore) -> None:
    """Check that the store handles many groups in one batch, and large values."""
    draw = random.Random(1).randrange
    first: list[Record] = []
    for group in range(1, _GROUPS + 1):
        first += [GroupRecord(group, f"group {group}", 7), Write(group, entries(1, 2, 1, draw), HardState(1, 1, 1))]
    large = Entry(EntryType.EntryNormal, 1, 3, noise(_LARGE))
    taken = Snapshot(noise(4 * _LARGE), SnapshotMetadata(ConfState([1]), 1, 1))
    second: list[Record] = [Write(1, [large]), Write(2, snapshot=taken, compact_to=1)]
    expected = StoreState()
    with scratch() as home:
        with closing(open_store(Path(home, "node"))) as store:
            expected = StoreState(store.identity.cluster_id).with_batch(first).with_batch(second)
            store.commit(first)
            store.commit(second)
            compare(show(store), expected)
        with closing(open_store(Path(home, "node"))) as store:
            compare(show(store), expected)


def scratch() -> tempfile.TemporaryDirectory[str]:
    """Return a temporary directory, in memory if possible, because sync latency is not under test."""
    if not native.CAN_DELETE_OPEN_FILES:
        return tempfile.TemporaryDirectory(prefix="storage-", ignore_cleanup_errors=True)
    memory = Path("/dev/shm")
    return tempfile.TemporaryDirectory(prefix="storage-", dir=memory if memory.is_dir() else None)
