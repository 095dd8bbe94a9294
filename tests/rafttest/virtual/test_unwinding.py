"""The end of a virtual loop runs the `finally` blocks of its tasks, and leaves no exception behind."""

import asyncio
import sys
from contextlib import asynccontextmanager

import pytest

from pyraft.host.net.transfer import Transfers
from rafttest import host_sim
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.process import PROCESS


def test_ending_the_loop_runs_cleanup_despite_task_groups_and_awaits_in_finally_blocks():
    released = []

    @asynccontextmanager
    async def resource():
        try:
            yield
        finally:
            released.append("resource")

    async def work():
        async with resource(), asyncio.TaskGroup() as tasks:
            tasks.create_task(asyncio.sleep(60))
            try:
                await asyncio.sleep(60)
            finally:
                await asyncio.sleep(1)

    loop = VirtualLoop()
    loop.create_task(work())
    loop.run_until_complete(asyncio.sleep(1))
    loop.end()
    assert released == ["resource"]


@pytest.mark.long
def test_process_killed_in_compiled_code_leaves_no_exception_in_the_thread(monkeypatch):
    """A simulated process is killed while it receives a snapshot. The simulator then unwinds the receiving coroutine,
    which awaits in a `finally` block and is compiled to C in an installed pyraft. When the simulation returns, its
    caller must find no leftover exception in `sys.exception()`.
    """
    write_block, killed = Transfers._write_block, []

    def kill_once(transfers, connection, partial, *arguments):
        if len(partial.missing) > 1 and not killed:
            killed.append(PROCESS.get())
            killed[0].die()
        return write_block(transfers, connection, partial, *arguments)

    monkeypatch.setattr(Transfers, "_write_block", kill_once)
    next(seed for seed in range(1, 30) if host_sim.run(seed) is not None and killed)
    assert sys.exception() is None
