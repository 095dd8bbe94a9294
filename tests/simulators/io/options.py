"""What a seed draws before its run begins."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Final

from rafttest.virtual.fault_loop import COMMON_SHARES

KIB: Final = 1024
MAX_NODES: Final = 9
TICK_SECONDS: Final = 0.1
PROGRAMS: Final = ("plain", "durable", "aio", "ready-loop")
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
    "burst": 0.2,
    "read-storm": 0.3,
    "move": 0.3,
}
SYNC_FAULTS: Final = ("power-before-sync", "needed-follower")
"""These strike within `save_and_send`."""
BURSTS: Final = ("writes at the leader", "writes at a follower", "reads at the leader", "reads at a follower")
TRIALS: Final = (*BURSTS, "return", "move")
LARGE_BURST: Final = 4200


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
    """The argument of the call that makes a snapshot; None leaves it out."""
    snapshot_call: str
    """With `keep_snapshot` and `begin_snapshot` the state is encoded at once, and stored some time later."""
    snapshot_bytes: int
    message_bytes: int | None
    """`Limits.message_bytes`; None leaves the default."""
    narrow_bytes_per_second: int | None
    """The speed of the link to every third machine, also after the faults."""
    async_writes: bool
    """`Config.async_storage_writes`, for a ReadyLoop."""
    has_small_thresholds: bool
    """Pieces, inline snapshots and steps of compaction are so small that ordinary data needs several."""
    read_seconds: float
    """The time between two reads of the clients, on average."""
    queued_messages: int | None
    queued_bytes: int | None
    """Those of `Limits`; None leaves the default."""
    is_strict: bool
    """`SqliteStorage` gets `strict=True`."""
    recorded: tuple[int, ...]
    """The ids of the nodes that are recorded."""
    trial: str | None
    """What happens to the healthy group at the end."""
    burst: int
    """How many requests the trial makes at once."""
    burst_bytes: int
    """The size of each of its writes."""
    save_call: str = "save"
    """How a program with a loop over `readies` saves and sends."""

    @property
    def has_small_queues(self) -> bool:
        return self.queued_messages is not None or self.queued_bytes is not None


def draw(seed: int) -> Options:
    """Return the options of a seed. Consecutive seeds take the programs in turn."""
    random = Random(f"{seed} options")
    program = PROGRAMS[seed % len(PROGRAMS)]
    options = Options(
        seed=seed,
        program=program,
        founders=random.choice((1, 3, 3, 3, 3, 5)),
        faults=tuple(name for name, share in FAULT_SHARES.items() if random.random() < share),
        seconds=random.choice((10.0, 20.0)),
        latency=random.choice((0.001, 0.005, 0.03)),
        write_seconds=random.choice((0.05, 0.1, 0.3)),
        every=random.choice((None, 3, 10, 10, 50)),
        keep=random.choice((None, 0, 2, 2, 30)),
        snapshot_call=random.choice(("make_snapshot",) * 3 + ("keep_snapshot", "begin_snapshot")),
        snapshot_bytes=random.choice((0, 0, 0, 600 * KIB)),
        message_bytes=random.choice((None, None, None, 200 * KIB)),
        narrow_bytes_per_second=random.choice((None, 700 * KIB)),
        async_writes=program == "ready-loop" and random.random() < 0.5,
        has_small_thresholds=random.random() < 0.5,
        read_seconds=random.choice((0.1, 0.5)),
        queued_messages=random.choice((None,) * 6 + (4, 32)),
        queued_bytes=random.choice((None,) * 6 + (2 * KIB, 50 * KIB)),
        is_strict=random.random() < 0.5,
        recorded=random.choice(((), (), (1,), (2, 4))),
        trial=random.choice(TRIALS),
        burst=random.choice((30, 100, 300)),
        burst_bytes=random.choice((0, 200, 1000)),
    )
    is_large = options.trial in BURSTS and not options.has_small_queues and random.random() < 0.1
    if program != "ready-loop" and random.random() < 0.5:
        save_call = random.choice(("save_and_send", "save_and_send in a thread"))
        options = replace(options, save_call=save_call, faults=(*options.faults, random.choice(SYNC_FAULTS)))
    if is_large:
        # Frequent snapshots and large writes would make such a seed take minutes.
        return replace(options, burst=LARGE_BURST, burst_bytes=0, every=None)
    return options
