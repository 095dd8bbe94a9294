"""`LogThread`: the order of jobs, their errors, and shutdown."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import threading
from contextvars import ContextVar

import pytest

from pyraft.host.log.thread import LogThread


def test_log_thread_runs_jobs_in_order_even_after_one_raises_or_is_cancelled():
    async def scenario():
        thread, done, loop = LogThread(), [], asyncio.get_running_loop()
        failing = loop.run_in_executor(thread, lambda: 1 // 0)
        loop.run_in_executor(thread, lambda: done.append("cancelled")).cancel()
        assert await loop.run_in_executor(thread, lambda: [*done, threading.current_thread().name]) == [
            "cancelled",
            "log",
        ]
        with pytest.raises(ZeroDivisionError):
            await failing
        thread.shutdown()
        with pytest.raises(RuntimeError, match="has ended"):
            thread.submit(int)

    asyncio.run(scenario())


def test_call_passes_each_outcome_to_the_loop_in_the_callers_context_before_and_after_the_thread_has_started():
    async def scenario():
        thread, loop, outcomes, caller = LogThread(), asyncio.get_running_loop(), asyncio.Queue(), ContextVar("caller")

        def then(result, error):
            outcomes.put_nowait((result, type(error), caller.get(None), asyncio.get_running_loop()))

        for work, outcome in [(int, (0, type(None))), (lambda: 1 // 0, (None, ZeroDivisionError))] * 2:
            caller.set(work)
            thread.call(loop, work, then)
            assert await outcomes.get() == (*outcome, work, loop)
        thread.shutdown()

    asyncio.run(scenario())


def test_the_thread_ends_when_its_executor_is_garbage_collected():
    async def scenario():
        executor = LogThread()
        return await executor.submit(lambda: executor and threading.current_thread())

    thread = asyncio.run(scenario())
    gc.collect()
    thread.join(30)
    assert not thread.is_alive()


@pytest.mark.slow
def test_interpreter_exit_waits_for_a_running_job_and_atexit_handlers_can_still_submit():
    program = """
import asyncio, atexit, time

async def start(work):
    return thread.submit(work)

async def late():
    print(await thread.submit(lambda: "late"))

atexit.register(lambda: asyncio.run(late()))
from pyraft.host.log.thread import LogThread

thread = LogThread()
asyncio.run(start(lambda: (time.sleep(0.3), print("written"))))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    assert (done.stdout.split(), done.stderr) == (["written", "late"], "")
