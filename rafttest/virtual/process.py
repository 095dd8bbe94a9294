"""Process: one run of a program on the virtual loop. After it has died, none of its code continues.

A task or a callback belongs to the process in whose context it was created. A killed process runs no `finally` blocks,
because its coroutines are never resumed. It may die between any two steps of the loop, or during a step. The rest of
such a step has no effect on others.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextvars import Context, ContextVar
from typing import Any, Final

PROCESS: Final[ContextVar[Process | None]] = ContextVar("process", default=None)
"""The process that the running code belongs to; None for the simulation around them."""


class Process:
    """One run of a program. `machine`: the number of the machine that it runs on; `clock_rate`: the seconds of that
    machine's clock in a second.
    """

    def __init__(self, machine: int, clock_rate: float = 1.0) -> None:
        self.machine = machine
        self.clock_rate = clock_rate
        self.is_alive = True
        self.is_paused = False
        self.loses_power = False
        """When it dies, it is because its machine has no power any more."""
        self.steps = 0
        """Steps of the loop that it has had."""
        self.held: deque[Any] = deque()
        """Steps that wait for the end of a pause."""
        self.before_step: Callable[[], None] | None = None
        """Is called before each of its steps."""
        self.context = Context()
        self.context.run(PROCESS.set, self)
        self._last_step = -1
        self._last_call = -1
        self._calls = 0
        self._endings: list[Callable[[], None]] = []

    def doom_after_steps(self, steps: int) -> None:
        """Let it die after so many further steps, or earlier if that was decided before."""
        last = self.steps + steps
        self._last_step = min(last, self._last_step) if self._last_step > self.steps else last

    def doom_after_calls(self, calls: int) -> None:
        """Let it die at its so many-th further call of the system, in the midst of a step, or earlier if that was
        decided before.
        """
        last = self._calls + calls
        self._last_call = min(last, self._last_call) if self._last_call > self._calls else last

    def begin_step(self) -> bool:
        """Count a step; return False if it is not done: the process is dead, dies now, or is paused."""
        if not self.is_alive or self.is_paused:
            return False
        if self.before_step is not None:
            self.before_step()
        self.steps += 1
        if self.steps == self._last_step:
            self.die()
        return self.is_alive

    def call_system(self) -> bool:
        """Count something that reaches the world outside; return False if it does not any more."""
        self._calls += 1
        if self._calls == self._last_call:
            self.die()
        return self.is_alive

    def when_dead(self, call: Callable[[], None]) -> None:
        """Have `call` called when it dies."""
        self._endings.append(call)

    def die(self) -> None:
        """End it, in the midst of whatever it does."""
        if self.is_alive:
            self.is_alive = False
            self.held.clear()
            for call in self._endings:
                call()
