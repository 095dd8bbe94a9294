"""Seeds in other processes of this machine. Each process has one seed at a time, so none waits in a queue.

`ProcessPoolExecutor` does not serve here: it can end neither a call that runs nor the ones that it has queued next.
"""

from __future__ import annotations

import gc
import multiprocessing
import signal
import sys
import traceback
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection, wait
from typing import Any, Final, TypeVar

R = TypeVar("R")
T = TypeVar("T")

_AHEAD: Final = 64
"""Results that may wait for an earlier one: no process waits for a slow seed."""
_LOOK_SECONDS: Final = 0.1


class WorkerDiedError(Exception):
    """A process has ended without the result of its seed."""


def spread_on_processes(
    jobs: int, simulate: Callable[[R], T], wanted: Iterator[R], is_over: Callable[[], bool]
) -> Generator[T, None, None]:
    """Run `wanted` in at most `jobs` processes; yield the results in the order of the seeds.

    Once `is_over()`, the seeds that still run are killed and have no result. All that have ended are yielded, also
    before an error is raised: that of `simulate`, or WorkerDiedError. No process is left when the generator ends or is
    closed.
    """
    idle: list[Connection] = []
    running: dict[Connection, int] = {}
    ended: dict[int, T] = {}
    begun = 0
    failure: Exception | None = None
    with ExitStack() as processes:
        while failure is None:
            is_last_look = is_over()
            while not is_last_look and len(running) < jobs and len(ended) < _AHEAD:
                one = next(wanted, None)
                if one is None:
                    break
                worker = idle.pop() if idle else _start(simulate, processes)
                with suppress(OSError):  # it has died, which `_receive` reports
                    worker.send(one)
                running[worker] = begun
                begun += 1
            if not running:
                break
            ready = wait(list(running), 0 if is_last_look else _LOOK_SECONDS)
            for worker in [one for one in running if one in ready]:
                place = running.pop(worker)
                try:
                    ended[place] = _receive(worker)
                except Exception as error:
                    failure = error
                idle.append(worker)
            if is_last_look:
                break
            first_running = min(running.values(), default=begun)
            for place in sorted(ended):
                if place < first_running:
                    yield ended.pop(place)
    for place in sorted(ended):
        yield ended[place]
    if failure is not None:
        raise failure


def _start(simulate: Callable[[R], T], processes: ExitStack) -> Connection:
    """Start a worker that is killed when `processes` is closed; return the connection to it."""
    here, there = multiprocessing.Pipe()
    processes.enter_context(here)
    with there:
        process = multiprocessing.Process(target=_work, args=(simulate, there, here))
        process.start()
    processes.callback(process.join)
    processes.callback(process.kill)
    return here


def _receive(worker: Connection) -> Any:
    try:
        result, error = worker.recv()
    except (EOFError, OSError):
        raise WorkerDiedError from None
    if error is not None:
        raise error
    return result


def _work(simulate: Callable[[R], T], connection: Connection, parents_end: Connection) -> None:
    """Answer each seed with its result or its error, until this process is killed or its parent is gone."""
    parents_end.close()  # or this copy would keep the connection open when the parent dies
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the parent
    gc.freeze()  # whoever looks for the garbage of a seed need not look at the modules
    with suppress(EOFError, ConnectionError):
        while True:
            one = connection.recv()
            try:
                result = simulate(one)
                sys.stdout.flush()  # what a user's machine has printed would be lost with the kill
                connection.send((result, None))
            except Exception as error:
                error.add_note(f"In the worker:\n{traceback.format_exc()}")
                connection.send((None, error))
