"""Options: what a seed decides before its run begins."""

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
    "clients": 0.6,  # they are paused and killed
    "clocks": 0.5,  # each machine's has a rate of its own
    "upgrade": 0.6,  # restarts bring version 2, and an operator tries to put it into force
    "rollback": 0.25,  # restarts bring either version, and nobody upgrades
    "latency": 0.5,  # it changes during the run
    "late": 0.6,  # what is sent to one holder of a lock comes late
    "members": 0.3,  # they are added, removed and replaced
    "restore": 0.25,  # a new cluster begins with a backup
    "level": 0.25,  # the cluster begins at level 1, and an operator raises it
}
_FURTHER_FAULTS: Final[Mapping[str, float]] = {
    "away": 0.2,  # a member is down for long, catches up by a snapshot, and starts from that
    "reload": 0.15,  # a node makes a snapshot, and starts from it
    "thresholds": 0.3,  # pages, pieces, batches and windows are small
}
"""They have a random stream of their own, so a new row changes only the seeds that get it."""
FAULTS: Final[Mapping[str, float]] = {**_MAIN_FAULTS, **_FURTHER_FAULTS}
"""Each kind, and the share of the seeds that have it."""
_INTERRUPTING: Final = (*COMMON_SHARES, "stop", "transfer", "late", "members", "restore", "reload")
"""They can excuse lateness. Some seeds leave them out, so that long leases are timed from beginning to end."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The decisions of a seed. Times are in virtual seconds."""

    nodes: int
    clients: int
    seconds: float
    """The time for which there are faults."""
    latency: float
    """One way through the network, unless the fault of that name has changed it."""
    pace: float
    """The factor by which ticks, leases and the pauses between actions are longer, as a slow network demands."""
    thread_seconds: float
    """The longest time before work in a thread has its effect, and again before its result comes."""
    ttl: float
    """That of locks."""
    every: float
    """The period of jobs."""
    long_lease: float
    """The ttl of some keys and the period of one more job, beside heavy writing of short ones; 0: none of these."""
    snapshot_entries: int
    faults: tuple[str, ...]

    @property
    def tick(self) -> float:
        """The seconds between heartbeats."""
        return 0.1 * self.pace


def draw_options(seed: int) -> Options:
    """Return the options of a seed."""
    random, further = Random(f"{seed} options"), Random(f"{seed} further faults")
    is_quiet = random.random() < 0.25
    faults = [name for name, share in _MAIN_FAULTS.items() if random.random() < share]
    faults += [name for name, share in _FURTHER_FAULTS.items() if further.random() < share]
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
