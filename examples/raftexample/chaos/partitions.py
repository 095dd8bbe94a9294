"""Network faults: partitions and slow links."""

from __future__ import annotations

import asyncio
from typing import Final

from .links import Slowness, Way
from .scene import Scene

WEIGHTS: Final = {"partition": 85, "slow-link": 15}
"""Relative frequency of each fault. `slow-link` slows all links of one node."""

_SHAPES: Final = {"alone": 40, "groups": 20, "deaf": 15, "mute": 15, "pair": 10}
"""Relative frequency of each partition: one node isolated, two groups, a node that cannot receive, a node that cannot
send, one pair disconnected.
"""
_SLOW: Final = (Slowness(0.02), Slowness(0.1), Slowness(0.0, 200_000))


async def disturb(scene: Scene, kind: str) -> None:
    """Cut or slow links for a few seconds."""
    ids = list(scene.cluster.nodes)
    chosen = scene.leader if scene.leader in ids and scene.rng.random() < 0.6 else scene.rng.choice(ids)
    others = [id for id in ids if id != chosen]
    scene.count(kind, chosen)
    if kind == "slow-link":
        with scene.links.slow(scene.ways_between([chosen], others), scene.rng.choice(_SLOW)):
            await asyncio.sleep(1.0 + 3.0 * scene.rng.random())
        return
    shape = scene.rng.choices(list(_SHAPES), list(_SHAPES.values()))[0]
    with scene.links.cut(_ways(scene, shape, chosen, others)):
        await asyncio.sleep(0.3 + 4.0 * scene.rng.random())


def _ways(scene: Scene, shape: str, chosen: int, others: list[int]) -> list[Way]:
    """Return the (sender, receiver) directions that a partition of `shape` cuts."""
    if shape == "deaf":
        return [(other, chosen) for other in others]
    if shape == "mute":
        return [(chosen, other) for other in others]
    if shape == "pair":
        return scene.ways_between([chosen], others[:1])
    with_it = scene.rng.sample(others, len(others) // 2) if shape == "groups" else []
    return scene.ways_between([chosen, *with_it], [other for other in others if other not in with_it])
