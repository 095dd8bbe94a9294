"""A use of the library, and how its cost is measured.

Every cost is processor time, so waits for the disk and for timers do not count.
"""

from __future__ import annotations

import gc
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.workloads.bench import WrongResultError

Load = Callable[[int], float]
"""Does some work of a given size, and returns the seconds for one item."""

LARGER: Final = 10
MAX_GROWTH: Final = 2.5
"""How much more an item may cost at the larger size. With quadratic work it costs `LARGER` times as much."""
VALUE: Final = b"0123456789abcdef" * 8
_ROUNDS: Final = range(2, 6)
_ENOUGH_SECONDS: Final = 1.0


class Baseline(NamedTuple):
    """What a use is compared with. A peer does the same job; any other baseline is only a yardstick."""

    name: str
    load: Load
    is_peer: bool = False


class Use(NamedTuple):
    """A load at its usual `size`. Unless it `grows`, it has no larger one."""

    name: str
    item: str
    size: int
    load: Load
    baseline: Baseline
    grows: bool = True


@dataclass(frozen=True)
class Figures:
    """The seconds for an item of a use at both sizes, and those of its baseline at the larger one."""

    name: str
    item: str
    size: int
    usual: float
    large: float | None
    baseline: str
    baseline_seconds: float
    is_peer: bool

    @property
    def growth(self) -> float:
        """The cost of an item at the larger size, over that at the usual size."""
        return (self.large or self.usual) / self.usual

    @property
    def ratio(self) -> float:
        """Our cost over the baseline's."""
        return (self.large or self.usual) / self.baseline_seconds


class Stopwatch:
    """Counts processor time from its creation: that of `servers`, or else of this process and its finished children."""

    def __init__(self, servers: Iterable[int] = ()) -> None:
        self._servers = list(servers)
        self._began = self._now()

    def per(self, items: int) -> float:
        """Return the seconds so far, for each of so many items."""
        return (self._now() - self._began) / items

    def _now(self) -> float:
        if self._servers:
            return sum(map(seconds_of, self._servers))
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return time.process_time() + children.ru_utime + children.ru_stime


def seconds_of(pid: int) -> float:
    """Return the processor time of a running process, by the clock that Linux's clock_getcpuclockid(3) names."""
    return time.clock_gettime(-8 * pid - 6)


def measure(use: Use) -> Figures:
    """Run both sizes and the baseline in turn, for a few rounds, and keep the least cost of each."""
    largest = use.size * LARGER if use.grows else use.size
    costs: dict[tuple[Load, int], list[float]] = {
        turn: [] for turn in ((use.load, use.size), (use.load, largest), (use.baseline.load, largest))
    }
    end = time.monotonic() + _ENOUGH_SECONDS
    for finished in range(1, _ROUNDS.stop):
        for (load, size), found in costs.items():
            gc.collect()
            found.append(load(size))
        if finished in _ROUNDS and time.monotonic() > end:
            break
    usual, large = min(costs[use.load, use.size]), min(costs[use.load, largest])
    theirs = min(costs[use.baseline.load, largest])
    return Figures(
        use.name,
        use.item,
        use.size,
        usual,
        large if use.grows else None,
        use.baseline.name,
        theirs,
        use.baseline.is_peer,
    )


def expect(found: object, expected: object) -> None:
    """Raise WrongResultError unless a load has done its work."""
    if found != expected:
        raise WrongResultError(f"expected {expected!r:.100}, got {found!r:.100}")


def new_folder() -> Path:
    """Return an empty folder in the current one, which is deleted after the area."""
    return Path(tempfile.mkdtemp(dir=Path.cwd()))


def python(*arguments: object) -> str:
    """Run Python until it ends, and return its output. Raises WrongResultError if it fails."""
    command = [sys.executable, *map(str, arguments)]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False)
    if done.returncode != 0:
        raise WrongResultError(f"{' '.join(command)} exits with {done.returncode}: {done.stderr[-500:]}")
    return done.stdout


def process(*arguments: object) -> Load:
    """Return a load whose one item is a whole run of Python."""

    def load(_: int) -> float:
        watch = Stopwatch()
        python(*arguments)
        return watch.per(1)

    return load


BARE_START: Final = Baseline("import asyncio", process("-c", "import asyncio"))
