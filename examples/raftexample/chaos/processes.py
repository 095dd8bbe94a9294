"""Process faults (kill, pause, move to other ports) and disk faults (full, slow)."""

from __future__ import annotations

import asyncio
import resource
import sys
import time
from typing import Final

from ..server.node import EXIT_DISK
from .scene import FailedError, Scene

WEIGHTS: Final = {"kill": 78, "pause": 9, "move": 6, "full-disk": 3, "slow-disk": 4}
"""Relative frequency of each fault."""
FOUND_SECONDS: Final = 60.0
"""Timeout for a moved node to follow a leader again."""

_FULL_SECONDS: Final = 5.0


async def disturb(scene: Scene, kind: str, most: int) -> None:
    """Inject the fault `kind` into one node; a kill may hit up to `most` nodes."""
    size = len(scene.members)
    count = min(scene.rng.choices([1, 2, size], [75, 20, 5])[0], most) if kind == "kill" else 1
    victims = scene.choose(count)
    with scene.holding(victims):
        if kind == "pause":
            await _pause(scene, victims)
        elif kind == "full-disk":
            await _fill(scene, victims)
        elif kind == "slow-disk":
            await _slow_down(scene, victims)
        else:
            await restart(scene, victims, moves=kind == "move")


async def restart(scene: Scene, victims: list[int], *, moves: bool = False) -> None:
    """Kill nodes, and start them again a little later, at other ports if they move."""
    for victim in victims:
        scene.cluster.kill(victim)
        scene.count("move" if moves else "kill", victim)
    for victim in victims:
        await asyncio.sleep(scene.rng.choice([0.0, 0.3, 1.0]) * scene.rng.random())
        if moves:
            scene.cluster.move(victim)
        scene.cluster.start(victim)
        if moves:
            await _wait_until_found(scene, victim)


async def _pause(scene: Scene, victims: list[int]) -> None:
    """Pause nodes, usually for longer than an election takes, so that they resume with stale state."""
    for victim in victims:
        scene.cluster.pause(victim)
        scene.count("pause", victim)
    await asyncio.sleep(0.5 + 2.0 * scene.rng.random())
    for victim in victims:
        scene.cluster.resume(victim)


async def _fill(scene: Scene, victims: list[int]) -> None:
    """Simulate a full disk with a file size limit, and check that the node exits with EXIT_DISK."""
    if not sys.platform.startswith("linux"):
        return
    for victim in victims:
        process = scene.cluster.expect_end(victim)
        _, most = resource.prlimit(process.pid, resource.RLIMIT_FSIZE)
        resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (1, most))
        deadline = time.monotonic() + _FULL_SECONDS
        while process.poll() is None and time.monotonic() < deadline:
            await asyncio.sleep(0.02)
        if process.poll() is None:  # it had nothing to write
            resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (most, most))
            scene.cluster.kill(victim)
        elif (code := scene.cluster.wait(victim)) == EXIT_DISK:
            scene.count("full-disk", victim)
        else:
            raise FailedError(
                f"node {victim} could not write, and ended with exit code {code}, expected {EXIT_DISK}; its log ends:\n"
                f"{scene.cluster.tail(victim)}"
            )
        scene.cluster.start(victim)


async def _slow_down(scene: Scene, victims: list[int]) -> None:
    """Slow each victim's disk for a few seconds."""
    for victim in victims if scene.disks.environment else []:
        scene.count("slow-disk", victim)
        with scene.disks.slow(scene.cluster.nodes[victim].data.name, scene.rng.choice([5, 50, 200])):
            await asyncio.sleep(1.0 + 3.0 * scene.rng.random())


async def _wait_until_found(scene: Scene, id: int) -> None:
    """Return once a node that has moved follows a leader. Raises FailedError."""
    deadline = time.monotonic() + FOUND_SECONDS
    while not (status := (await scene.cluster.statuses(scene.client, [id])).get(id)) or not status.leader:
        scene.cluster.check()
        if id not in scene.members:
            return
        if time.monotonic() > deadline:
            statuses = await scene.cluster.statuses(scene.client)
            raise FailedError(
                f"node {id} has moved, and {FOUND_SECONDS:.0f} s later it follows no leader: {list(statuses.values())}"
            )
        await asyncio.sleep(0.05)
