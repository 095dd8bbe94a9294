"""Shared by the service and deployment simulators: an event trace, and a runner that stops at the first violation."""

from __future__ import annotations

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Any, Final, cast

from rafttest import service
from rafttest.seeds.violation import Violation
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.process import PROCESS

_RECENT: Final = 400


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one seed. `counts` maps each coverage point to the number of times that it was reached."""

    options: object
    events: int
    trace_hash: str
    counts: dict[str, int]
    violation: Violation | None
    last_events: tuple[str, ...]


class Trace:
    """The events of a run, and its first violation."""

    def __init__(self) -> None:
        self.trace: list[str] = []
        self.counts: Counter[str] = Counter()
        self.violation: Violation | None = None
        self.is_broken = asyncio.Event()

    def note(self, text: str, point: str = "") -> None:
        """Add an event to the trace, and count the coverage point `point` if one is given."""
        now, process = cast(VirtualLoop, asyncio.get_running_loop()).now, PROCESS.get()
        self.trace.append(f"{now:.6f} {'' if process is None else f'[{process.machine}] '}{text}\n")
        if point:
            self.counts[point] += 1

    def report(self, invariant: str, detail: str) -> None:
        """Record a violation of `invariant`, which ends the run. Only the first violation is kept."""
        if self.violation is None:
            self.violation = Violation(invariant, detail)
            self.note(f"violation {invariant}")
            self.is_broken.set()

    def result(self, options: object, keeps_all: bool) -> Result:
        """Return the result so far. It has all events if `keeps_all` is set, and otherwise only the last ones."""
        digest = blake2b("".join(self.trace).encode(), digest_size=16).hexdigest()
        shown = tuple(self.trace if keeps_all else self.trace[-_RECENT:])
        return Result(options, len(self.trace), digest, {**self.counts}, self.violation, shown)


def run_checked(
    play: Callable[[], Coroutine[Any, Any, None]],
    trace: Trace,
    options: object,
    *,
    invariant_of: Callable[[BaseException], str],
    keeps_all: bool,
    **settings: Any,
) -> Result:
    """Run `play` until it finishes or an invariant is violated.

    `invariant_of` maps an exception to the invariant that it violates. `settings` are passed to `rafttest.service.run`.
    """
    result = None

    async def main() -> None:
        nonlocal result
        tasks = [asyncio.create_task(play()), asyncio.create_task(trace.is_broken.wait())]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if tasks[0].done() and (error := tasks[0].exception()) is not None:
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            trace.report(invariant_of(error), f"{type(error).__name__}: {error}")
        result = trace.result(options, keeps_all)  # Events caused by the loop's shutdown are not part of the run.

    logger = logging.getLogger("pyraft")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        service.run(main(), seconds=math.inf, **settings)
    except AssertionError as error:  # Raised by the cluster's own final checks.
        assert result is not None
        return replace(
            result, violation=result.violation or Violation(invariant_of(error), f"{error}: {error.__cause__!r}")
        )
    finally:
        logger.setLevel(level)
    assert result is not None
    return result
