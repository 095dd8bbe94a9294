"""A run under virtual time obeys its caller's time limit, spares the caller's loop, and does no needless work."""

import asyncio
import signal
import sys

import pytest

from rafttest.service import run
from rafttest.service.fixture_loop import FixtureLoop


class Limit(BaseException):
    pass


@pytest.fixture
def ring():
    """Return an async function that makes the handler of a timer's signal raise the given exception."""
    if not hasattr(signal, "SIGVTALRM"):
        pytest.skip("there are no timer signals")
    errors = []

    def handler(*_):
        raise errors.pop()

    async def ring(error):
        errors.append(error)
        signal.raise_signal(signal.SIGVTALRM)

    before = signal.signal(signal.SIGVTALRM, handler)
    yield ring
    assert signal.signal(signal.SIGVTALRM, before) is handler


@pytest.mark.parametrize("place", ["test", "task", "group"])
def test_callers_timeout_exception_propagates_out_of_the_virtual_loop_and_leaves_it_usable(ring, place):
    cleaned_up_at = []

    async def test():
        try:
            async with asyncio.TaskGroup() as group:
                if place == "test":
                    await ring(Limit)
                (group if place == "group" else asyncio).create_task(ring(Limit))
                await asyncio.sleep(100)
        finally:
            await asyncio.sleep(1)
            cleaned_up_at.append(asyncio.get_running_loop().time())

    loop = FixtureLoop()
    with pytest.raises(Limit):
        loop.run(test())
    # In newer Pythons, a failed TaskGroup passes the cancellation on to the next await.
    if place != "group" or sys.version_info < (3, 13):
        assert cleaned_up_at == [1]
    assert loop.run(asyncio.sleep(1, "torn down")) == "torn down"
    loop.end()


def test_program_can_catch_the_exception_from_its_own_alarm_signal(ring):
    async def test():
        with pytest.raises(TimeoutError):
            await asyncio.create_task(ring(TimeoutError))
        return await asyncio.sleep(1, "done")

    assert run(test()) == "done"


def test_virtual_run_inside_a_real_loop_preserves_its_current_task_and_asyncgen_hooks():
    async def hooks():
        return sys.get_asyncgen_hooks()

    async def caller():
        before = asyncio.current_task(), await hooks()
        assert run(hooks()) == (None, None)
        with pytest.raises(TimeoutError):
            run(asyncio.sleep(2), seconds=1)
        assert (asyncio.current_task(), await hooks()) == before

    asyncio.run(caller())


def test_creating_many_tasks_does_not_rescan_existing_tasks_each_time():
    looks = []

    async def test():
        old = asyncio.create_task(asyncio.sleep(1))
        old.done = lambda: looks.append(None)
        await asyncio.gather(*(asyncio.sleep(0) for _ in range(4500)))

    run(test())
    assert 0 < len(looks) < 10
