"""`sim-loop` raises no false alarms for ordinary Python code, and confines its effects to the simulated process."""

import asyncio
import contextvars
import gc
import logging
import logging.config
import os
import pickle
import queue
import signal
import sys
import time
import warnings
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from time import monotonic

import pytest
from loop_programs import HAND_WRITTEN, HandWritten, HandWrittenMain, doing, with_replica

from rafttest.loop_sim import run
from rafttest.loop_sim.options import FAULT_SHARES

pytestmark = pytest.mark.slow

ONLY_RESTARTS = [name for name in FAULT_SHARES if name != "last-blackout"]


def run_briefly(program, pages=None):
    return run(1, program=program, seconds=0, without=ONLY_RESTARTS, pages=pages)


def by_default(clock=time.monotonic):
    return clock()


def by_keyword(*, clock=time.monotonic):
    return clock()


def in_closure(clock):
    return lambda: clock()  # noqa: PLW0108


@dataclass
class Stamp:
    at: float = field(default_factory=time.monotonic)


class Clocks:
    plain = time.monotonic
    static = staticmethod(time.monotonic)


CLOCKS = [lambda: monotonic(), by_default, by_keyword, in_closure(time.monotonic), lambda: Stamp().at]  # noqa: PLW0108
CLOCKS += [lambda: Clocks().plain(), lambda: Clocks().static(), lambda: contextvars.Context().run(time.monotonic)]


def test_clock_functions_however_imported_give_virtual_time_during_a_simulation_and_real_time_after():
    def compare():
        assert [clock() for clock in CLOCKS] == [asyncio.get_running_loop().time()] * len(CLOCKS)

    result = run_briefly(doing(compare))
    assert result, str(result)
    assert {type(one) for one in (monotonic, *by_default.__defaults__, Clocks.plain, Clocks.static)} == {type(len)}


def test_date_functions_return_a_simulated_date_that_crosses_new_year_during_a_run():
    readers = [lambda: datetime.now().date(), lambda: datetime.now(UTC).date(), lambda: time.strftime("%F")]
    readers.append(lambda: date.today())  # noqa: PLW0108
    days = set()

    def read_later():
        days.add(tuple({str(read()) for read in readers}))
        asyncio.get_running_loop().call_later(1, read_later)

    assert run_briefly(doing(read_later))
    assert days == {("2026-12-31",), ("2027-01-01",)}


def test_module_imported_mid_simulation_does_not_break_determinism_and_sees_real_time_afterwards(tmp_path, monkeypatch):
    (tmp_path / "imported_late.py").write_text(
        "import os, random, socket\nfrom time import monotonic\nfrom asyncio import Task\n"
        "os.urandom(4), random.random(), socket.socket().close()\nSTART = monotonic()\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    first, second = (run_briefly(doing(lambda: __import__("imported_late"))) for _ in range(2))
    assert first, str(first)
    assert first.trace_hash == second.trace_hash
    module = sys.modules.pop("imported_late")
    assert (module.monotonic, module.Task, module.START) == (time.monotonic, asyncio.Task, 1000)


def test_patched_stdlib_objects_still_work_with_pickle_and_isinstance():
    before = queue.SimpleQueue()

    def use():
        assert pickle.loads(pickle.dumps(time.time)) is time.time
        assert isinstance(before, queue.SimpleQueue)

    result = run_briefly(doing(use))
    assert result, str(result)


def test_logging_configuration_made_in_a_run_is_undone_afterwards():
    logger = logging.getLogger("configured")

    def configure():
        handlers, loggers = {"own": {"class": "logging.NullHandler"}}, {logger.name: {"handlers": ["own"], "level": 50}}
        logging.config.dictConfig({"version": 1, "handlers": handlers, "loggers": loggers})
        logger.handlers[0].setLevel(logging.INFO)

    assert run_briefly(doing(configure))
    assert (logger.handlers, logger.level, logging.getLogger("pyraft.io").disabled) == ([], logging.NOTSET, False)


async def exit_in_task():
    sys.exit()


@pytest.mark.parametrize(
    "end",
    [
        lambda: sys.exit(0),
        lambda: os._exit(0),
        lambda: asyncio.create_task(exit_in_task()),
        lambda: signal.raise_signal(signal.SIGTERM),
        lambda: os.kill(os.getpid(), signal.SIGINT),
    ],
)
def test_clean_exit_stops_only_the_calling_simulated_process(end):
    class Exiting(HandWrittenMain):
        def start(self, place):
            if place.is_first_start and place.id == 2:
                asyncio.get_running_loop().call_later(1, end)
            return super().start(place)

    result = run_briefly(Exiting())
    assert result, str(result)
    assert result.counts["orderly stops"] == 1


def test_exit_with_an_error_status_is_a_violation():
    program = doing(lambda: asyncio.get_running_loop().call_soon(sys.exit, 3))
    assert "raises SystemExit" in run_briefly(program).violation.detail


@pytest.mark.parametrize(
    "wait", [lambda: time.sleep(0), lambda: queue.SimpleQueue().get(timeout=1), lambda: queue.SimpleQueue().get()]
)
def test_simulator_refuses_an_endless_loop_in_an_executor_job_and_advises_an_asyncio_task(wait):
    def loop():
        while True:
            with suppress(queue.Empty):
                wait()

    violation = run_briefly(doing(lambda: asyncio.to_thread(loop))).violation
    assert violation.invariant == "unsupported"
    assert "from an asyncio task" in violation.detail


SHARED_CONTEXT = contextvars.Context()


@pytest.mark.parametrize(
    "spawn",
    [
        lambda work: asyncio.create_task(work, context=contextvars.Context()),
        lambda work: asyncio.create_task(work, context=SHARED_CONTEXT),
        lambda work: contextvars.Context().run(asyncio.create_task, work),
        lambda work: asyncio.get_running_loop().call_later(0, asyncio.create_task, work, context=contextvars.Context()),
    ],
)
def test_task_created_with_its_own_contextvars_context_stops_when_its_process_is_killed(spawn):
    newest, steps = {}, []

    async def count(id, replica):
        while True:
            await asyncio.sleep(0.1)
            steps.append((id, newest[id] is replica, os.getcwd().endswith(f"node-{id}/disk")))

    class Counting(HandWritten):
        @asynccontextmanager
        async def start(self, place):
            async with super().start(place) as newest[place.id]:
                spawn(count(place.id, newest[place.id]))
                yield newest[place.id]

    assert run_briefly(Counting())
    assert set(steps) == {(id, True, True) for id in (1, 2, 3)}


@pytest.mark.parametrize("chains", [False, True])
def test_exception_in_a_callback_fails_a_run_only_if_a_custom_handler_calls_asyncios_default_handler(chains):
    def install_and_fail():
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: chains and loop.default_exception_handler(context))
        loop.call_soon(lambda: 1 / 0)

    result = run_briefly(doing(install_and_fail))
    assert bool(result) != chains
    assert "ZeroDivisionError at test_loop_ordinary_python.py" in (
        str(result.violation) if chains else result.unchecked[0]
    )


def test_killed_simulated_processes_cause_no_unclosed_file_or_unawaited_coroutine_warnings():
    class Untidy(HandWritten):
        @asynccontextmanager
        async def start(self, place):
            async with super().start(place) as replica:
                replica.journal, replica.never_awaited, replica.cycle = open("journal", "a"), asyncio.sleep(1), replica  # noqa: SIM115
                yield replica

    with warnings.catch_warnings(record=True, action="always") as caught:
        assert run_briefly(Untidy())
        gc.collect()
    assert [str(warning.message) for warning in caught] == []


class Revisioned(dict):
    def __init__(self, items, revision, owner):
        super().__init__(items)
        self._revision, self.owner = revision, owner


@pytest.mark.parametrize("differs", [False, True])
def test_simulation_passes_with_a_note_if_nodes_differ_only_in_an_attribute_of_a_collection_subclass(differs):
    program = HandWritten()
    program.state = lambda replica: [Revisioned(replica.state, differs and replica.node.config.id, replica)]
    result = run_briefly(program)
    assert result, str(result)
    assert any("Revisioned._revision" in sentence for sentence in result.unchecked) == differs


def test_simulator_reports_that_nodes_share_one_list_if_their_state_is_a_class_variable():
    def apply_entry(replica, entry):
        HAND_WRITTEN.Replica.apply_entry(replica, entry)
        replica.seen.append(entry.index)

    program = with_replica(apply_entry=apply_entry, seen=[])
    program.state = lambda replica: {"seen": replica.seen}
    assert "contain the same list. All nodes share" in run_briefly(program).violation.detail


def test_failure_is_reported_without_terminal_escapes_even_if_program_describe_returns_a_non_string(tmp_path):
    def apply_entry(replica, entry):
        HAND_WRITTEN.Replica.apply_entry(replica, entry)
        if replica.state:
            logging.warning("%d\x1b[2J", "a wrong format")
            raise ValueError("\x1b[2J")

    program = with_replica(apply_entry=apply_entry)
    program.describe = len
    result = run_briefly(program, pages=tmp_path)
    assert "raises ValueError" in result.violation.detail
    assert "\x1b" not in "".join([str(result), *result.last_events])
    assert list(tmp_path.glob("*.html"))


def test_simulator_reports_a_program_that_imports_an_uninstalled_module_as_unsupported():
    assert run_briefly(doing(lambda: __import__("not_installed"))).violation.invariant == "unsupported"
