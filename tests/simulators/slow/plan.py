"""The parameters of a slow run: which components are slow, and what load the cluster gets."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random
from typing import Final

_BUSY_SECONDS: Final = 8.0
"""Approximate time for which a run's requests keep its slowest link or state machine busy."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The parameters of one slow run. Node ids start at 1, and node 1 leads first unless `is_slow_from_start`."""

    seed: int = 0
    nodes: int = 3
    groups: int = 1
    sync_seconds: dict[int, float] = field(default_factory=dict)
    """For each node with a slow disk: how long one commit to its log takes."""
    bytes_per_second: dict[int, int] = field(default_factory=dict)
    """For each node with a slow link: the link's bandwidth."""
    is_outgoing: bool = False
    """If True, the bandwidth limits apply to outgoing traffic. If False, they apply to incoming traffic."""
    apply_seconds: dict[int, float] = field(default_factory=dict)
    """For each node with slow state machines: how long they take to apply one request."""
    is_slow_from_start: bool = False
    rounds: int = 2
    """How many times each member, and a Client, proposes a burst to the first group and waits for the replies."""
    burst: int = 1
    is_spread: bool = False
    """If True, each member spreads its burst over all groups, round-robin."""
    request_bytes: int = 16
    snapshot_entries: int = 10_000
    lease_reads: bool = False


def draw(seed: int) -> Plan:
    random = Random(f"{seed} slow")
    nodes = random.choice((3, 3, 3, 5))
    kinds = random.sample(("disk", "link", "apply"), random.choice((1, 1, 1, 2, 3)))

    def where(kind: str) -> list[int]:
        chosen = random.choice(([1], [2], list(range(1, nodes + 1))))
        return chosen if kind in kinds else []

    sync, rate, cost = random.uniform(0.2, 3.0), int(2 ** random.uniform(16.5, 20)), 2 ** random.uniform(-10, -5)
    rounds = random.randint(1, 3)
    bursts = rounds * (nodes + 1)
    burst = random.choice((1, 4, 16))
    if "apply" in kinds:
        burst = max(1, min(int(_BUSY_SECONDS / cost / bursts), random.choice((16, 200))))
    return Plan(
        seed=seed,
        nodes=nodes,
        groups=random.choice((1, 1, 3)),
        sync_seconds={id: sync * random.uniform(0.9, 1.1) for id in where("disk")},
        bytes_per_second=dict.fromkeys(where("link"), rate),
        is_outgoing=random.random() < 0.5,
        apply_seconds=dict.fromkeys(where("apply"), cost),
        is_slow_from_start=random.random() < 0.25,
        rounds=rounds,
        burst=burst,
        request_bytes=max(16, int(_BUSY_SECONDS * rate / bursts / burst)) if "link" in kinds else 16,
        snapshot_entries=random.choice((10_000, 10_000, 20)),
        lease_reads=random.random() < 0.2,
        is_spread=random.random() < 0.3,
    )
