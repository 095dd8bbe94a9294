"""`run_while_held` within a program. The tests of `ctl lock` and `examples.lock` show how its command ends."""

import asyncio
import signal
import sys

import pytest

from pyraft.blocks import Held, LockLostError, now, run_while_held


def test_command_does_not_start_under_a_lost_lock():
    with pytest.raises(LockLostError):
        asyncio.run(run_while_held(Held("job", 1, 0.0), ["no such command"]))


@pytest.mark.posix
def test_signal_handler_of_the_callers_event_loop_outlasts_the_command():
    async def main():
        has_come = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, has_come.set)
        assert await run_while_held(Held("job", 1, now() + 120), [sys.executable, "-S", "-c", ""]) == 0
        signal.raise_signal(signal.SIGHUP)
        await asyncio.wait_for(has_come.wait(), 60)
        asyncio.get_running_loop().remove_signal_handler(signal.SIGHUP)

    asyncio.run(main())
