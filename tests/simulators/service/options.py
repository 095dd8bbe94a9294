"""The options of a run, generated from its seed before the run begins."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from random import Random
from typing import Final

from rafttest.virtual.fault_loop import COMMON_SHARES

_MAIN_FAULTS: Final[Mapping[str, float]] = {
    **COMMON_SHARES,
    "stop": 0.6,
    "transfer": 0.6,
    "snapshot": 0.6,
    "clients": 0.6,  # clients are paused and killed
    "clocks": 0.5,  # each machine's clock runs at its own rate
    "upgrade": 0.6,  # nodes restart with version 2, and an operator tries to activate it
    "rollback": 0.25,  # nodes restart with either version, and version 2 is not activated
    "latency": 0.5,  # network latency changes during the run
    "late": 0.6,  # messages to one lock holder are delayed
    "members": 0.3,  # members are added, removed and replaced
    "restore": 0.25,  # a new cluster starts from a backup
    "level": 0.25,  # the cluster starts at protocol version 1, and an operator raises it
}
_FURTHER_FAULTS: Final[Mapping[str, float]] = {
    "away": 0.2,  # a member is down for long, catches up from a snapshot, and restarts from it
    "reload": 0.15,  # a node takes a snapshot and restarts from it
    "thresholds": 0.3,  # pages, pieces, batches and windows are small
}
"""Faults chosen from a separate random stream, so that adding one changes only the seeds that select it."""
_FORWARDING_DIGITS: Final = (7, 9)
"""The clients of seeds that end in these digits have `forward=True`. Older stored seeds end in others."""
FAULTS: Final[Mapping[str, float]] = {**_MAIN_FAULTS, **_FURTHER_FAULTS, "forward": len(_FORWARDING_DIGITS) / 10}
"""Every fault kind, with its probability. Some seeds then omit the faults in `_INTERRUPTING`."""
_INTERRUPTING: Final = (*COMMON_SHARES, "stop", "transfer", "late", "members", "restore", "reload")
"""Faults that can justify a missed deadline. Some seeds omit them, so that long leases are timed from start to end."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of one run, generated from its seed. Times are in virtual seconds."""

    nodes: int
    clients: int
    seconds: float
    """The duration of the phase with faults."""
    latency: float
    """The one-way network latency, unless the `latency` fault has changed it."""
    pace: float
    """The factor by which ticks, leases and pauses between actions are stretched to suit a slow network."""
    thread_seconds: float
    """The maximum delay before work in a thread takes effect, and again before its result arrives."""
    ttl: float
    """The lease duration of locks."""
    every: float
    """The period of jobs."""
    long_lease: float
    """The ttl of some keys and the period of an extra job, under heavy writes of short-lived keys. 0 disables all
    three.
    """
    snapshot_entries: int
    faults: tuple[str, ...]

    @property
    def tick(self) -> float:
        """The seconds between heartbeats."""
        return 0.1 * self.pace


def draw_options(seed: int) -> Options:
    random, further = Random(f"{seed} options"), Random(f"{seed} further faults")
    is_quiet = random.random() < 0.25
    faults = [name for name, share in _MAIN_FAULTS.items() if random.random() < share]
    faults += [name for name, share in _FURTHER_FAULTS.items() if further.random() < share]
    if seed % 10 in _FORWARDING_DIGITS:
        faults.append("forward")
    latency = random.choice((0.0005, 0.005, 0.005, 0.025, 0.025, 0.05, 0.1, 0.3, 1.0))
    pace = max(1.0, 10 * latency)
    return Options(
        nodes=random.choice((1, 3, 3, 3, 3)),
        clients=random.choice((0, 1, 2)),
        seconds=pace * random.uniform(6.0, 10.0),
        latency=latency,
        pace=pace,
        thread_seconds=random.choice((0.0, 0.002, 0.02)),
        ttl=max(pace * random.choice((0.7, 1.5, 3.0)), 15 * latency),
        every=pace * random.choice((0.5, 1.5)),
        long_lease=pace * 5.0 if random.random() < (0.7 if is_quiet else 0.15) else 0.0,
        snapshot_entries=random.choice((20, 10_000)),
        faults=tuple(name for name in faults if not (is_quiet and name in _INTERRUPTING)),
    )
