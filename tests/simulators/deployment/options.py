"""The faults and settings that a seed chooses for the deployment simulator."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Final

from rafttest.virtual.fault_loop import COMMON_SHARES

TICK_SECONDS: Final = 0.1
MAX_REPLICAS: Final = 6

_NAMES: Final = {
    "name-late": 0.4,  # a name has no record while its replica is down, and for a while after the start
    "name-missing": 0.5,
    "name-wrong": 0.3,
}
_PROCEDURES: Final = {
    "stop": 0.3,
    "empty": 0.85,
    "return": 0.45,
    "late-request": 0.4,
    "scale": 0.35,
    "list": 0.4,
    "recover": 0.2,
    "restore": 0.2,
}
MISTAKES: Final = {
    "lose": 0.4,
    "swap": 0.3,
    "copy": 0.3,
    "other-list": 0.3,
    "shrink": 0.3,
    "remove": 0.25,
    "fork": 0.15,
}
"""Operator mistakes, with their probabilities. They occur only in seeds that have the fault `careless`."""
_USUAL: Final = {**COMMON_SHARES, **_NAMES, **_PROCEDURES, "careless": 0.45, **MISTAKES}
_SMALL: Final = {"thresholds": 1.0, "reload": 1.0}
"""Faults that occur only in the seeds for which `thresholds.is_small` is true."""
_APART: Final = {"deploy": 0.25, "small-disk": 0.2}
"""Faults that are each chosen by a separate random stream, so that seeds without them are unaffected."""
FAULTS: Final = {**_USUAL, **_SMALL, **_APART}
"""Every kind of fault, and its probability among the seeds that can have it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The settings that a seed chooses. Times are in virtual seconds."""

    listed: int
    seconds: float
    """The duration of the fault phase."""
    latency: float
    thread_seconds: float
    """The maximum delay before a thread's work takes effect, and again before its result is delivered."""
    snapshot_entries: int
    faults: tuple[str, ...]

    @property
    def is_careless(self) -> bool:
        """True if the operator makes mistakes instead of always following the manual."""
        return "careless" in self.faults


def with_small_sizes(options: Options) -> Options:
    """Return the options with small thresholds, frequent snapshots, and restarts after them."""
    return replace(options, snapshot_entries=8, faults=(*options.faults, *_SMALL))


def with_deploys_and_disks(options: Options, seed: int) -> Options:
    """Return `options` with the faults `deploy` and `small-disk` added, if the seed chooses them."""
    drawn = [name for name, share in _APART.items() if Random(f"{seed} has {name}").random() < share]
    return replace(options, faults=(*options.faults, *drawn))


def draw_options(random: Random) -> Options:
    faults = [name for name, share in _USUAL.items() if random.random() < share]
    return Options(
        listed=random.choice((1, 2, 3, 3, 3, 3, 3, 3, 4, 5)),
        seconds=random.uniform(8.0, 25.0),
        latency=random.choice((0.0005, 0.005, 0.03)),
        thread_seconds=random.choice((0.0, 0.002, 0.02)),
        snapshot_entries=random.choice((8, 10_000)),
        faults=tuple(name for name in faults if "careless" in faults or name not in MISTAKES),
    )
