"""Seeds on a Dask cluster. Each seed is a task. If a worker dies, its seeds are run again on other workers.

Dask gives a task up when several workers have died with it, which may be the fault of another task of theirs. So such a
seed is run once more at the end, alone; if it is given up again, it is reported.

This needs the package `distributed` (the extra `dask`) here and on the workers. The workers also need this package.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from queue import Empty, Queue
from typing import Any, Final, TypeVar

from pyraft.command import what_is_missing

R = TypeVar("R")
T = TypeVar("T")

_AHEAD: Final = 4
"""Seeds that are begun for each thread of the workers: enough that none waits for the next."""

_LOOK_SECONDS: Final = 0.1
_QUIET_LOOKS: Final = 100
"""After so many looks without a result, the cluster is asked whether it has a worker."""


def spread_on_cluster(
    address: str,
    simulate: Callable[[R], T],
    wanted: Iterator[R],
    give_up: Callable[[R], None],
    is_over: Callable[[], bool] = lambda: False,
) -> Generator[T, None, None]:
    """Run `wanted` on the cluster whose scheduler is at `address`; yield results as they come. Call `give_up` for
    each that kills its workers. Once `is_over()`, the seeds that have not ended are cancelled and have no result. Dask
    cannot interrupt a task, so a worker finishes the one that it runs; nobody waits for that.

    Raises RuntimeError, with the way out, if the package is missing; OSError if nobody answers there.
    """
    try:
        distributed: Any = importlib.import_module("distributed")
    except ModuleNotFoundError as error:
        raise RuntimeError(f"--dask {what_is_missing(error)}") from error
    with distributed.Client(address, set_as_default=False) as client:
        runs: dict[str, tuple[R, Any]] = {}
        ended: Queue[Any] = Queue()
        suspects: list[R] = []

        def begin(some: Iterable[R]) -> None:
            if is_over():
                return
            for one in some:
                future = client.submit(simulate, one, pure=False)
                runs[future.key] = (one, future)
                future.add_done_callback(ended.put)

        def finish(when_killed: Callable[[R], None]) -> Iterator[T]:
            """Yield the results of all that run, and begin one of `wanted` for each."""
            while runs and (next_one := _next_ended(client, ended, is_over)) is not None:
                one, future = runs.pop(next_one.key)
                try:
                    result: T = future.result()
                except distributed.KilledWorker:
                    when_killed(one)
                else:
                    yield result
                future.release()  # or it would be run again when its worker dies
                begin(islice(wanted, 1))

        begin(islice(wanted, _AHEAD * max(1, sum(client.nthreads().values()))))
        yield from finish(suspects.append)
        for one in suspects:
            begin([one])
            yield from finish(give_up)


def _next_ended(client: Any, ended: Queue[Any], is_over: Callable[[], bool]) -> Any:
    """Return the next future that has ended; None if the time is over and there is none."""
    looks, has_told = 0, False
    while not (is_over() and ended.empty()):
        try:
            return ended.get(timeout=_LOOK_SECONDS)
        except Empty:
            looks += 1
            if not has_told and looks % _QUIET_LOOKS == 0 and not client.nthreads():
                has_told = True
                print("waiting: the Dask cluster has no worker; start one with `dask worker ADDRESS`", file=sys.stderr)
    return None
