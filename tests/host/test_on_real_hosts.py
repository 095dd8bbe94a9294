"""A short run of random API calls on real hosts. `python -m tests.simulators.real_hosts` continues with new seeds."""

import asyncio
import re
import shutil
import socket
import threading
from contextlib import contextmanager

import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

pytest.importorskip("rocksdict")

from simulators.real_hosts import cluster, offline
from simulators.real_hosts.cluster import GROUP
from simulators.real_hosts.steps import LOOPS, SETTINGS, Steps
from waiting import until

from rafttest.host_sim.calls import ROWS, Choices, play


@contextmanager
def founded(loop="asyncio", size=3, log="sqlite", machine="plain", has_tls=False, blocking_share=0.0):
    if loop not in LOOPS:
        pytest.skip(f"{loop} is not installed")
    steps = Steps()
    try:
        steps.found(1, loop, size=size, log=log, machine=machine, has_tls=has_tls, blocking_share=blocking_share)
        yield steps
    finally:
        steps.teardown()


@pytest.mark.long
@pytest.mark.parametrize(
    ("loop", "log", "machine", "has_tls", "blocking_share", "operations"),
    [
        ("asyncio", "sqlite", "sqlite", False, 0.5, (offline.lose_state, offline.recover)),
        ("asyncio", "segments", "rocksdb", True, 0.0, (offline.move, offline.restore)),
        ("asyncio", "rocksdb", "files", False, 1.0, (offline.read_damaged_copies, offline.migrate)),
        ("uvloop", "segments", "plain", True, 0.0, (offline.lose_state, offline.start_wrongly)),
    ],
)
@pytest.mark.extended
def test_offline_maintenance_loses_no_write_and_breaks_no_invariant_with_any_log_store_or_state_machine(
    loop, log, machine, has_tls, blocking_share, operations
):
    with founded(loop, 3, log, machine, has_tls, blocking_share) as steps:
        steps.call_many(1)
        for seed, operation in enumerate(operations):
            steps.operate(operation, seed, loop)
        steps.go_back(1, loop)
        assert steps.cluster.history(GROUP).acknowledged > 0


@pytest.mark.long
def test_random_api_calls_on_a_cluster_lose_no_write_leak_nothing_and_break_no_other_invariant():
    run_state_machine_as_test(
        Steps, settings=settings(SETTINGS, derandomize=True, max_examples=1, stateful_step_count=4)
    )


@pytest.mark.slow
def test_harness_reports_no_violation_if_the_last_node_stops_during_add_node():
    async def add_node():
        await steps.cluster.settle()
        (site,) = steps.cluster.sites()
        rows = {repr(row): row for row in ROWS}
        run = site.run

        async def run_and_end(work):
            site.run = run
            await run(work)
            site.node.is_wanted = False
            await until(lambda: not steps.cluster.sites())

        site.run = run_and_end
        await play(steps.cluster, rows["add_node"], Choices.from_tape([]))
        assert (steps.cluster.sites(), steps.cluster.broken) == ([], [])

    with founded(size=1) as steps:
        steps._run(add_node())


def leave_a_task(steps, undo):
    undo.append(asyncio.get_running_loop().create_task(asyncio.Event().wait()).done)  # the loop's end cancels it


def leave_a_thread(steps, undo):
    end = threading.Event()
    threading.Thread(target=end.wait).start()
    undo.append(end.set)


def leave_a_socket(steps, undo):
    undo.append(socket.socket().close)


def leave_a_file(steps, undo):
    undo.append((steps.cluster.nodes[1].directory / "file").open("w").close)


def use_a_closed_machine(steps, undo):
    machine = steps.cluster.sites()[0].machine(GROUP)
    machine.release()
    machine.digest()


def lose_a_write(steps, undo):
    steps.cluster.sites()[0].machine(GROUP).install(b"\x80\x04}.")  # an empty dict


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "invariant"),
    [
        (leave_a_task, "H18: .*tasks are left"),
        (leave_a_thread, "H18: .*Thread"),
        (leave_a_socket, "H18: .*socket:"),
        (leave_a_file, "H18: .*/file"),
        (use_a_closed_machine, "H17: "),
        (lose_a_write, "H[13]: "),
    ],
)
def test_harness_detects_planted_leaks_use_after_close_and_lost_writes(fault, invariant, monkeypatch):
    if "socket" in invariant or "file" in invariant:
        if not cluster.open_files():
            pytest.skip("this system does not list open files")
    monkeypatch.setattr(cluster, "LEAVING_SECONDS", 0.1)
    undo = []

    async def plant():
        await steps.cluster.settle()
        fault(steps, undo)

    with pytest.raises(AssertionError) as raised, founded(size=1) as steps:
        steps._run(plant())
    for step in undo:
        step()
    shutil.rmtree(steps.cluster.directory)
    assert any(re.match(invariant, broken) for broken in steps.cluster.broken), raised.value
