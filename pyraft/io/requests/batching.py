"""Batcher: all that is done for each single write. It collects the calls into batches, and answers them.

Each answered call costs the event loop a callback. Thousands at once set off the garbage collector, which then scans
every waiting task. So calls are answered in portions, one in each turn of the loop. The next batch is completed after
the last portion, and the callers' next writes share one entry again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

_ANSWERS_A_TURN: Final = 256
_SLOW_TURN_SECONDS: Final = 0.01
"""After a turn of this length, all calls are answered at once: each portion would wait for another such turn."""
_IMMUTABLE: Final = frozenset({bytes, str, int, float, bool, type(None)})


class Batch:
    """Calls of `write`, in their order. Three lists are cheaper than an object for each call."""

    def __init__(self, commands: list[Any], callers: list[asyncio.Future[Any]], repeatable: list[object]) -> None:
        self.commands = commands
        self.callers = callers
        self.repeatable = repeatable

    def awaited(self) -> Batch:
        """Return the calls that have not ended."""
        return self._only([place for place, caller in enumerate(self.callers) if not caller.done()])

    def divided(self, parts: int) -> list[Batch]:
        """Return at least so many batches of about equal length, or one for each call."""
        count = len(self.callers)
        size = max(1, count // parts)
        return [self._only(range(start, min(start + size, count))) for start in range(0, count, size)]

    def _only(self, places: Sequence[int]) -> Batch:
        commands, callers, repeatable = self.commands, self.callers, self.repeatable
        return Batch([commands[i] for i in places], [callers[i] for i in places], [repeatable[i] for i in places])


class Batcher:
    """Passes the calls of one turn of the event loop to `start`. `copy` copies a command, or raises ValueError."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, start: Callable[[Batch], None], copy: Callable[[Any], Any]
    ) -> None:
        self._loop = loop
        self._create_future = loop.create_future
        self._start = start
        self._copy = copy
        self._batch = Batch([], [], [])
        self._applied: list[asyncio.Future[Any]] = []
        """The calls that wait for their portion, oldest first. `_results` has their results."""
        self._results: list[Any] = []
        self._allowance = _ANSWERS_A_TURN
        """How many more calls may be answered in this turn."""
        self._is_in_turn = False
        """True while a call of `_end_turn` is scheduled."""
        self._turn_began = 0.0

    def add(self, command: Any, repeatable: object) -> asyncio.Future[Any]:
        """Return a future for the result of `command`. Raises ValueError.

        The command is encoded later, so one that another task could change meanwhile is copied now.
        """
        parts: tuple[object, ...] = command if type(command) is tuple else (command,)
        for part in parts:
            if type(part) not in _IMMUTABLE:
                command = self._copy(command)
                break
        if not self._is_in_turn:
            self._begin_turn()
        batch, caller = self._batch, self._create_future()
        batch.commands.append(command)
        batch.callers.append(caller)
        batch.repeatable.append(repeatable)
        return caller

    def answer(self, callers: list[asyncio.Future[Any]], results: Sequence[Any]) -> None:
        """Give each call its result, after all that were passed before."""
        self._applied += callers
        self._results += results
        self._answer_portion()

    def _answer_portion(self) -> None:
        count = min(self._allowance, len(self._applied))
        self._allowance -= count
        for caller, result in zip(self._applied[:count], self._results, strict=False):
            if not caller.done():
                caller.set_result(result)
        del self._applied[:count]
        del self._results[:count]
        if not self._is_in_turn:
            self._begin_turn()  # It ends after the tasks that were woken.

    def _begin_turn(self) -> None:
        self._is_in_turn, self._turn_began = True, self._loop.time()
        self._loop.call_soon(self._end_turn)

    def _end_turn(self) -> None:
        self._is_in_turn, self._allowance = False, _ANSWERS_A_TURN
        if self._applied:
            if self._loop.time() - self._turn_began >= _SLOW_TURN_SECONDS:
                self._allowance = len(self._applied)
            self._answer_portion()
        elif self._batch.callers:
            batch, self._batch = self._batch, Batch([], [], [])
            self._start(batch)
