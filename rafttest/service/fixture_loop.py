"""FixtureLoop: a stepwise form of `rafttest.service.run`, for a test that shares its loop with async fixtures."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, Coroutine, Iterator
from typing import Any, TypeVar

from rafttest.service.cluster import _LATENCY_SECONDS, _Loop

T = TypeVar("T")


class FixtureLoop:
    """A virtual loop that runs one coroutine at a time. No virtual time passes between coroutines.

    It takes the same options as `rafttest.service.run`, but the `seconds` timeout applies to each coroutine.
    """

    def __init__(self, *, seed: int = 0, seconds: float = 3600.0, latency: float = _LATENCY_SECONDS) -> None:
        self._loop = _Loop(seed, latency)
        self._seconds = seconds

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` to completion. Raise TimeoutError after `seconds` of virtual time."""

        async def bounded() -> T:
            try:
                async with asyncio.timeout(self._seconds) as limit:
                    return await work
            except TimeoutError as error:
                if limit.expired():
                    waits = f"the test still waits after {self._seconds:g} s of virtual time"
                    raise TimeoutError(waits) from error.__cause__
                raise

        result: T = self._loop.run_until_complete(bounded())
        return result

    def fixture(self, made: Coroutine[Any, Any, T] | AsyncGenerator[T, None]) -> Iterator[T]:
        """Yield an async fixture's value, then tear it down. Both steps use one task, as task groups require."""
        if inspect.iscoroutine(made):
            yield self.run(made)
            return
        value, is_over = self._loop.create_future(), asyncio.Event()

        async def live(generator: Any) -> None:
            async for one in generator:
                if value.done():
                    raise RuntimeError(f"the fixture {generator.__name__} has more than one yield")
                value.set_result(one)
                await is_over.wait()
            if not value.done():
                raise RuntimeError(f"the fixture {generator.__name__} did not yield a value")

        async def set_up() -> T:
            await asyncio.wait([value, task], return_when=asyncio.FIRST_COMPLETED)
            result: T = (value if value.done() else task).result()
            return result

        async def tear_down() -> None:
            is_over.set()
            await task

        task = self._loop.create_task(live(made))
        yield self.run(set_up())
        self.run(tear_down())

    def check(self) -> None:
        """Check for failed background tasks and check each cluster, as `rafttest.service.run` does at its end."""
        for cluster in self._loop.clusters:
            self._loop.run_until_complete(cluster._settle())
        for failure in self._loop.find_failures():
            raise AssertionError(failure["message"]) from failure.get("exception")
        for cluster in self._loop.clusters:
            cluster.check()

    def end(self) -> None:
        """Close all unfinished tasks and shut the loop down."""
        self._loop.end()
