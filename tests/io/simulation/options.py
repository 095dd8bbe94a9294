"""What a seed draws before its run begins."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

from rafttest.host_sim.fault_loop import COMMON_SHARES

KIB: Final = 1024
TICK_SECONDS: Final = 0.1
PROGRAMS: Final = ("tutorial", "durable", "aio", "ready-loop")
FAULT_SHARES: Final = {
    **COMMON_SHARES,
    "crash-at-step": 0.7,
    "power-in-ready": 0.5,
    "blackout": 0.3,
    "break-connections": 0.3,
    "silence-connections": 0.25,
    "interrupt-snapshot": 0.5,
    "stale-leader": 0.6,
    "transfer": 0.3,
    "change": 0.8,
    "large-entry": 0.4,
}


@dataclass(frozen=True, slots=True)
class Options:
    """The settings of one run. All nodes share them."""

    seed: int
    program: str
    founders: int
    faults: tuple[str, ...]
    seconds: float
    """How long the faults last."""
    latency: float
    write_seconds: float
    """The time between two writes of the clients, on average."""
    every: int | None
    """The argument of `needs_snapshot`; None leaves it out."""
    keep: int | None
    """The argument of `make_snapshot` and `keep_snapshot`; None leaves it out."""
    snapshots_later: bool
    """The state is encoded at once, and given to `keep_snapshot` some time later."""
    snapshot_bytes: int
    message_bytes: int | None
    """`Limits.message_bytes`; None leaves the default."""
    narrow_bytes_per_second: int | None
    """The speed of the link to every third machine, also after the faults."""
    async_writes: bool
    """`Config.async_storage_writes`, for a ReadyLoop."""
    has_small_thresholds: bool
    """Pieces, inline snapshots and steps of compaction are so small that ordinary data needs several."""


def draw(seed: int) -> Options:
    """Return the options of a seed. Consecutive seeds take the programs in turn."""
    random = Random(f"{seed} options")
    program = PROGRAMS[seed % len(PROGRAMS)]
    return Options(
        seed=seed,
        program=program,
        founders=random.choice((1, 3, 3, 3, 3, 5)),
        faults=tuple(name for name, share in FAULT_SHARES.items() if random.random() < share),
        seconds=random.choice((10.0, 20.0)),
        latency=random.choice((0.001, 0.005, 0.03)),
        write_seconds=random.choice((0.05, 0.1, 0.3)),
        every=random.choice((None, 3, 10, 10, 50)),
        keep=random.choice((None, 0, 2, 2, 30)),
        snapshots_later=random.random() < 0.3,
        snapshot_bytes=random.choice((0, 0, 0, 600 * KIB)),
        message_bytes=random.choice((None, None, None, 200 * KIB)),
        narrow_bytes_per_second=random.choice((None, 700 * KIB)),
        async_writes=program == "ready-loop" and random.random() < 0.5,
        has_small_thresholds=random.random() < 0.5,
    )
