"""`outlive`: awaiting work that continues after its caller is cancelled."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from virtual_time import run

from pyraft.util.workers import outlive


async def fail(after: float) -> None:
    await asyncio.sleep(after)
    raise ZeroDivisionError


def test_error_after_the_caller_is_cancelled_does_not_reach_the_loops_exception_handler() -> None:
    """`outlive` lets a task continue after its caller is cancelled, like `asyncio.shield`. From Python 3.14 on,
    `shield` reports a later error of such a task to the event loop as unexpected, which `outlive` must not do.
    """
    reported: list[dict[str, Any]] = []

    async def scenario() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context))
        work = asyncio.ensure_future(fail(after=2))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await outlive(work)
        assert not work.done()
        await asyncio.sleep(2)
        assert isinstance(work.exception(), ZeroDivisionError)

    run(scenario())
    assert reported == []


def test_outlive_passes_the_result_or_error_to_its_caller() -> None:
    async def scenario() -> None:
        with pytest.raises(ZeroDivisionError):
            await outlive(fail(after=0))
        done: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        done.set_result(3)
        assert await outlive(done) == 3

    run(scenario())
