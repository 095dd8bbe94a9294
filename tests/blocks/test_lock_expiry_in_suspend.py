"""A lock's holder counts the time for which its machine was suspended towards the lock's expiry."""

import asyncio
import time

import pytest

from pyraft.blocks import Held, keep_renewed, now
from rafttest.service import run


@pytest.fixture
def suspend(monkeypatch):
    """Return a function that suspends the machine for so many seconds."""
    read, slept = time.clock_gettime, []
    monkeypatch.setattr(time, "CLOCK_BOOTTIME", -1, raising=False)
    monkeypatch.setattr(time, "clock_gettime", lambda one: read(time.CLOCK_MONOTONIC) + sum(slept) * (one == -1))
    return slept.append


def test_time_in_system_suspend_counts_towards_the_expiry_of_a_held_lock(suspend):
    suspend(5000)
    held = Held("a", 1, now() + 1000)
    suspend(500)
    assert held.is_held
    suspend(500)
    assert not held.is_held


@pytest.mark.slow
def test_a_system_suspend_triggers_an_early_lock_renewal_and_a_long_one_loses_the_lock(suspend):
    async def main():
        held, answers = Held("a", 1, now() + 3000), asyncio.Queue()
        asked = asyncio.Event()

        async def renew():
            asked.set()
            return await answers.get()

        renewal = asyncio.create_task(keep_renewed(held, renew, 3000, ()))
        await asyncio.sleep(0)
        suspend(2000)
        await asked.wait()
        suspend(2000)
        await renewal
        assert not held.is_held

    asyncio.run(asyncio.wait_for(main(), 10))


@pytest.mark.slow
def test_a_system_suspend_does_not_expire_a_lock_in_virtual_time(suspend):
    async def main():
        held = Held("a", 1, now() + 1)
        suspend(1000)
        assert held.is_held

    run(main())
