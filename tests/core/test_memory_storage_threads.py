"""Thread safety of `MemoryStorage`: each call is atomic, and callers never notice the lock.

Compiled code has no Python lines at which a test could switch threads.
"""

import copy
import gc
import pickle
import sys
import tracemalloc
from itertools import count
from threading import Thread

import pytest

from pyraft import COMPILED, NO_LIMIT, MemoryStorage, RaftError
from raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata


def entries(lo, hi, term=None):
    return [Entry(term=term or index, index=index) for index in range(lo, hi)]


LEADERS_SNAPSHOT = Snapshot(b"", SnapshotMetadata(ConfState([1, 2]), 20, 20))
WRITES = {
    "append": lambda log: log.append(entries(10, 12)),
    "truncate": lambda log: log.append(entries(7, 9, term=15)),
    "compact 2": lambda log: log.compact(2),
    "compact 4": lambda log: log.compact(4),
    "create_snapshot": lambda log: log.create_snapshot(5, ConfState([1]), b"state"),
    "apply_snapshot": lambda log: log.apply_snapshot(LEADERS_SNAPSHOT),
    "set_hard_state": lambda log: log.set_hard_state(HardState(9, 1, 5)),
}
READS = {
    "initial_state": lambda log: log.initial_state(),
    "first_index": lambda log: log.first_index(),
    "last_index": lambda log: log.last_index(),
    "snapshot": lambda log: log.snapshot(),
    "term": lambda log: log.term(3),
    "term_or_unknown": lambda log: log.term_or_unknown(5),
    "entries": lambda log: log.entries(5, 8, NO_LIMIT),
    "entries_or_none": lambda log: log.entries_or_none(3, 6, NO_LIMIT),
}
CALLS = WRITES | READS


def filled():
    log = MemoryStorage()
    log.append(entries(1, 10))
    return log


def content(log):
    first, last = log.first_index(), log.last_index()
    stored = log.entries(first, last + 1, NO_LIMIT) if first <= last else []
    return first, log.term(first - 1), stored, log.snapshot(), log.initial_state()


def call_with_hook(call, before_line):
    """Make a call, and run `before_line` before each line of the core that it executes."""

    def trace(frame, event, _):
        if not frame.f_globals["__name__"].startswith("pyraft.core"):
            return None
        if event == "line":
            before_line()
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(previous)


def race(first, second, switch_at=None):
    """Start `second` in a thread at a line of `first`, or else after it. Return the outcome and the count of lines."""
    log, results, lines = copy.copy(filled()), {}, count()  # The threads also race to make the copy's lock.

    def call(name):
        try:
            results[name] = CALLS[name](log)
        except (RaftError, IndexError) as error:
            results[name] = type(error)

    def switch():
        if next(lines) == switch_at:
            other.start()  # The new thread keeps the GIL until it ends, or waits for the lock.

    other = Thread(target=call, args=[second])
    call_with_hook(lambda: call(first), switch)
    if switch_at is None:
        other.start()
    other.join()
    return (results, content(log)), next(lines)


@pytest.mark.parametrize("first", CALLS)
def test_concurrent_calls_act_as_if_one_came_after_the_other(first):
    for second in (CALLS if first in WRITES else WRITES).keys() - {first}:
        in_order, lines = race(first, second)
        reversed_order, _ = race(second, first)
        assert lines > 0 or COMPILED
        for line in range(lines):
            assert race(first, second, line)[0] in (in_order, reversed_order), f"{second} at line {line}"


def test_append_blocks_neither_reads_from_its_own_thread_nor_reads_of_another_storage():
    log, other_log, seen = filled(), filled(), set()

    def read_both():
        seen.add(log.term(9))  # as a signal handler would
        reader = Thread(target=lambda: seen.add(other_log.term(8)), daemon=True)
        reader.start()
        reader.join()

    writer = Thread(target=call_with_hook, args=[lambda: WRITES["append"](log), read_both], daemon=True)
    writer.start()
    writer.join(20)
    assert not writer.is_alive()
    assert seen == {8, 9} or COMPILED


@pytest.mark.parametrize("clone", [copy.deepcopy, lambda log: pickle.loads(pickle.dumps(log))], ids=["copy", "pickle"])
def test_compacted_storage_keeps_its_contents_through_deepcopy_and_pickle(clone):
    log = filled()
    log.compact(3)
    assert content(clone(log)) == content(log)


def test_freed_storages_leave_no_locks_behind():
    tracemalloc.start()
    try:
        logs = [filled() for _ in range(500)]
        logs.clear()
        gc.collect()  # Empties the free lists, whose blocks count as allocated.
        left = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*storage_lock.py")])
    finally:
        tracemalloc.stop()
    assert len(left.traces) < 100
