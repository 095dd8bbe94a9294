"""World: what all parts of one run share."""

from __future__ import annotations

import asyncio
import traceback
from collections import Counter
from collections.abc import Callable, Coroutine
from contextvars import Context
from random import Random
from typing import Any, Final

from rafttest.seeds.violation import Violation
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.process import PROCESS

from .checker import Checker
from .options import MAX_NODES, Options
from .traffic import CountingNetwork, Traffic

_MAX_STEPS: Final = 1_000_000
"""Of the event loop. Several times what the busiest seeds need."""


class World:
    """The clock, the network, the trace and the checker."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.random = Random(f"{options.seed} events")
        self.checker = Checker(options.founders)
        self.counts: Counter[str] = Counter()
        self.trace: list[str] = []
        self.addresses = {id: f"127.0.0.1:{7100 + id}" for id in range(1, MAX_NODES + 1)}
        """In the virtual network. A process reads them when it starts."""
        self.fatal_step = ""
        """The next process that has done the step of this name dies."""
        self.on_snapshot_sent: Callable[[int], None] | None = None
        """Is called with the receiver."""
        self.before_sync: Callable[[int, bool], None] | None = None
        """Is called before `save_and_send` saves entries, with the node and whether it has sent some of them."""
        self.violation: Violation | None = None
        self.loop = VirtualLoop(self._thread_seconds)
        self.ended = self.loop.create_future()
        self.network = CountingNetwork(self.loop, self.random, self._latency, self.count)
        self.network.traffic = Traffic()
        self.network.writes_by = Counter()
        self.network.split = 0.1
        self.loop.network = self.network
        self._works: list[Coroutine[Any, Any, None]] = []

    def _thread_seconds(self) -> float:
        return self.random.uniform(0.0001, 0.002)

    def _latency(self, sender: int, to: int) -> float:
        # This is checked here, and not by a timer: a node that sends without end may let no time pass.
        if self.loop.steps > _MAX_STEPS:
            self.end(Violation("catch-up", f"node {sender} still sends to {to} after {_MAX_STEPS} steps"))
        return self.options.latency * (1.0 + self.random.random())

    def note(self, text: str) -> None:
        self.trace.append(f"{self.loop.now:.6f} {text}")

    def count(self, point: str) -> None:
        self.counts[point] += 1

    def end(self, error: BaseException | None = None) -> None:
        """End the run. An exception that no invariant has raised is a violation, too."""
        if self.ended.done():
            return
        if error is not None and not isinstance(error, Violation):
            error = Violation("no-exception", "".join(traceback.format_exception(error)))
        self.violation = error
        self.ended.set_result(None)

    async def watch(self, work: Coroutine[Any, Any, None]) -> None:
        """Await `work`, and end the run if it raises while its process lives."""
        process = PROCESS.get()
        try:
            await work
        except Exception as error:
            if process is None or process.is_alive:
                self.end(error)

    def start_task(self, work: Coroutine[Any, Any, None], context: Context | None = None) -> asyncio.Task[None]:
        """Run `work` in the process of `context`, or outside all processes."""
        task = self.loop.create_task(self.watch(work), context=Context() if context is None else context.copy())
        self._works.append(work)
        return task

    def close(self) -> None:
        """Let go of all that still waits."""
        self.loop.end()
        for work in self._works:
            work.close()  # one that never began would warn
