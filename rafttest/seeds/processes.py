"""Runs seeds in local worker processes. Each worker gets one seed at a time, so no seed waits in a queue.

`ProcessPoolExecutor` is unsuitable: it can cancel neither a running call nor the calls that it has queued next.
"""

from __future__ import annotations

import gc
import multiprocessing
import secrets
import signal
import sys
import time
import traceback
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing, suppress
from ctypes import c_uint64
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, Final, TypeVar

from rafttest.seeds import pulse, scratch

R = TypeVar("R")
T = TypeVar("T")

HANG_SECONDS: Final = 20.0
"""After the deadline, a seed counts as hung if its virtual clock has not advanced for this long."""

_AHEAD: Final = 64
"""How many results may be buffered behind an unfinished seed, so that a slow seed does not idle the workers."""
_LOOK_SECONDS: Final = 0.1
_LONGEST_GAP_SECONDS: Final = 1.0
"""A longer gap between two polls means that the campaign was suspended, for example by Ctrl-Z."""


class WorkerDiedError(Exception):
    """A worker process exited without returning the result of its seed."""


def spread_on_processes(
    jobs: int,
    simulate: Callable[[R], T],
    wanted: Iterator[R],
    is_over: Callable[[], bool],
    *,
    on_hang: Callable[[R], None] = lambda _: None,
    may_cut_off: Callable[[], bool] = lambda: True,
) -> Generator[T, None, None]:
    """Run `wanted` in at most `jobs` processes, and yield the results in the order of the seeds.

    Once `is_over()` and `may_cut_off()` are both true, no new seed starts. A running seed is then killed as soon as its
    virtual clock advances, and has no result. A seed whose clock has stood still for HANG_SECONDS is killed and passed
    to `on_hang`, but only once `is_over()`, because until then it may still finish.

    All finished results are yielded before an error from `simulate`, or WorkerDiedError, is raised. No process is left
    running when the generator ends or is closed.
    """
    idle: list[_Worker] = []
    running: dict[int, tuple[R, _Worker]] = {}
    ended: dict[int, T] = {}
    begun = 0
    failure: Exception | None = None
    with ExitStack() as workers:
        while failure is None:
            is_late = is_over()
            cuts_off = is_late and may_cut_off()
            while not cuts_off and len(running) < jobs and len(ended) < _AHEAD:
                one = next(wanted, None)
                if one is None:
                    break
                worker = idle.pop() if idle else workers.enter_context(closing(_Worker(simulate)))
                worker.begin(one)
                running[begun] = (one, worker)
                begun += 1
            if not running:
                break

            ready = wait([worker.connection for _, worker in running.values()], _LOOK_SECONDS)
            for place, (one, worker) in list(running.items()):
                if worker.connection in ready:
                    del running[place]
                    idle.append(worker)
                    try:
                        ended[place] = worker.receive()
                    except Exception as error:
                        failure = error
                else:
                    has_moved = worker.check_clock()
                    hangs = is_late and worker.still_seconds >= HANG_SECONDS
                    if hangs:
                        on_hang(one)
                    if hangs or (has_moved and cuts_off):
                        del running[place]
                        worker.close()

            first_running = min(running, default=begun)
            for place in sorted(ended):
                if place < first_running:
                    yield ended.pop(place)
    for place in sorted(ended):
        yield ended[place]
    if failure is not None:
        raise failure


class _Worker:
    """The parent's handle on a worker process that runs one seed at a time."""

    def __init__(self, simulate: Callable[[R], T]) -> None:
        self.still_seconds = 0.0
        """Seconds for which the worker's virtual clock has not advanced, excluding time spent waiting for a CPU."""
        self._last_check: tuple[int, float, float] | None = None
        self._pulse = multiprocessing.RawValue(c_uint64)
        self._suffix = f"-{secrets.token_hex(8)}"
        self.connection, there = multiprocessing.Pipe()
        with there:
            arguments = (simulate, there, self.connection, self._pulse, self._suffix)
            self._process = multiprocessing.Process(target=_work, args=arguments)
            self._process.start()

    def begin(self, seed: object) -> None:
        """Hand the process its next seed."""
        self.still_seconds = 0.0
        self._last_check = None
        with suppress(OSError):  # If the worker has died, `receive` reports it.
            self.connection.send(seed)

    def receive(self) -> Any:
        """Return the seed's result, or raise its error."""
        try:
            result, error = self.connection.recv()
        except (EOFError, OSError):
            raise WorkerDiedError from None
        if error is not None:
            raise error
        return result

    def check_clock(self) -> bool:
        """Update `still_seconds`, and return True if virtual time has passed since the previous call."""
        beats, now, queued = check = (self._pulse.value, time.monotonic(), self._queued_seconds())
        last_beats, last_time, last_queued = self._last_check or check
        self._last_check = check
        if beats != last_beats:
            self.still_seconds = 0.0
            return True
        elapsed = min(now - last_time, _LONGEST_GAP_SECONDS)
        self.still_seconds += elapsed - (queued - last_queued)
        return False

    def _queued_seconds(self) -> float:
        """Return the total seconds that the process has waited for a CPU. Only Linux reports this; elsewhere, 0."""
        try:
            return int(Path(f"/proc/{self._process.pid}/schedstat").read_text().split()[1]) / 1e9
        except OSError:
            return 0.0

    def close(self) -> None:
        """Kill the process, and remove its scratch directories. It is safe to call this more than once."""
        self._process.kill()
        self._process.join()
        self.connection.close()
        scratch.remove_leftovers(self._suffix)


def _work(
    simulate: Callable[[R], T], connection: Connection, parents_end: Connection, counter: c_uint64, suffix: str
) -> None:
    """Run each seed received and send back its result or error, until this process is killed or its parent exits."""
    parents_end.close()  # Otherwise this copy would keep the pipe open after the parent dies.
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent handles Ctrl-C.
    pulse.counter = counter
    scratch.suffix = suffix
    gc.freeze()  # Keep the imported modules out of the garbage collections that seeds run.
    with suppress(EOFError, ConnectionError):
        while True:
            one = connection.recv()
            try:
                result = simulate(one)
                sys.stdout.flush()  # Buffered output of user code would be lost when the worker is killed.
                connection.send((result, None))
            except Exception as error:
                error.add_note(f"In the worker:\n{traceback.format_exc()}")
                connection.send((None, error))
