"""FixtureLoop: `rafttest.service.run` in steps, for a test that shares its virtual loop with async fixtures."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, Coroutine, Iterator
from typing import Any, TypeVar

from rafttest.service.cluster import _LATENCY_SECONDS, _Loop

T = TypeVar("T")


class FixtureLoop:
    """The arguments are those of `run`; each step has `seconds`. Between the steps no time passes."""

    def __init__(self, *, seed: int = 0, seconds: float = 3600.0, latency: float = _LATENCY_SECONDS) -> None:
        self._loop = _Loop(seed, latency)
        self._seconds = seconds

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` to its end. Raises TimeoutError after `seconds` of virtual time."""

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
        """Yield the value of an async fixture, then do its teardown: in the same task, as a task group needs it."""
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
        """Check the loop and its clusters, as `run` does at its end."""
        for cluster in self._loop.clusters:
            self._loop.run_until_complete(cluster._settle())
        for failure in self._loop.find_failures():
            raise AssertionError(failure["message"]) from failure.get("exception")
        for cluster in self._loop.clusters:
            cluster.check()

    def end(self) -> None:
        """Let go of what still waits."""
        self._loop.end()
