"""A virtual event loop that models CPU time."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context

from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.process import PROCESS, Process


class BusyLoop(VirtualLoop):
    """A VirtualLoop on which a process's step can consume virtual time."""

    def __init__(self, thread_seconds: Callable[[], float] = lambda: 0.0) -> None:
        super().__init__(thread_seconds)
        self._busy_until: dict[Process | None, float] = {}

    def work(self, seconds: float) -> None:
        """Keep the current process busy for `seconds`: its clock advances, and it runs nothing else meanwhile."""
        process = PROCESS.get()
        assert process is not None
        self._busy_until[process] = max(self.now, self._busy_until.get(process, 0.0)) + seconds
        if not process.is_paused:
            process.is_paused = True
            self.call_soon(self._end_work, process, context=Context())

    def _end_work(self, process: Process) -> None:
        if self.now < self._busy_until[process]:
            self.call_at(self._busy_until[process], self._end_work, process, context=Context())
        else:
            self.resume(process)

    def _time_of(self, process: Process | None) -> float:
        if process is None:
            return self._now
        return max(self._now, self._busy_until.get(process, 0.0)) * process.clock_rate
