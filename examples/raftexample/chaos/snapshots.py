"""Snapshots that are cut in the middle: what brings a node up to date does not get through.

    a node joins, or is cut off until the leader's log begins after its end
    ─> a snapshot is on its way, and is stopped
    ─> its receiver dies, its sender dies, or the connection breaks

The node has to catch up all the same.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

from .processes import restart
from .scene import FailedError, Scene

KIND: Final = "cut-snapshot"
CAUGHT_UP_SECONDS: Final = 60.0
"""The time that the node may take afterwards to be up to date, while other faults go on."""

_BEHIND_SECONDS: Final = 12.0
_BEGUN_SECONDS: Final = 10.0
_MOST_PIECES: Final = 5
"""A snapshot is stopped before one of the first pieces, of 256 KiB each."""


async def disturb(scene: Scene) -> None:
    """Cut one snapshot; do nothing if none was necessary in time."""
    followers = [id for id in scene.members if id in scene.cluster.running() and id not in scene.held | {scene.leader}]
    if not followers:
        return
    receiver = scene.rng.choice(followers)
    with scene.holding([receiver]):
        with scene.links.cut(scene.ways_between([receiver], list(scene.cluster.nodes))):
            is_behind = await _falls_behind(scene, receiver)
        if is_behind and await cut_next(scene, receiver):
            await _wait_until_caught_up(scene, receiver)


async def cut_next(scene: Scene, receiver: int, is_needed: Callable[[], bool] = lambda: True) -> bool:
    """Cut the next snapshot for a node that nobody else works on; return False if none has come in time, or while it is
    needed.
    """
    deadline = time.monotonic() + _BEGUN_SECONDS
    with scene.links.trap(receiver, scene.rng.randint(1, _MOST_PIECES)) as trap:
        while not trap.caught.is_set():
            if time.monotonic() > deadline or not is_needed():
                return False
            await asyncio.sleep(0.01)
        scene.count(KIND, receiver)
        is_free = trap.sender in scene.cluster.running() and trap.sender not in scene.held
        way = scene.rng.choice(["receiver", "sender" if is_free else "receiver", "connection"])
        if way == "connection":
            trap.break_off()
        elif way == "receiver":
            await restart(scene, [receiver])
        else:
            with scene.holding([trap.sender]):
                await restart(scene, [trap.sender])
    return True


async def _falls_behind(scene: Scene, id: int) -> bool:
    """Return True once the leader has no longer what the node needs next; False if that takes too long."""
    deadline = time.monotonic() + _BEHIND_SECONDS
    while time.monotonic() < deadline and id in scene.members:
        await asyncio.sleep(0.05)
        leading = scene.seen.get(scene.leader)
        if leading and id in scene.seen and leading["first_index"] > scene.seen[id]["last_index"] + 1:
            return True
    return False


async def _wait_until_caught_up(scene: Scene, id: int) -> None:
    """Return once the node has applied what was committed before. Raises FailedError."""
    deadline = time.monotonic() + CAUGHT_UP_SECONDS
    goal = max((status["commit"] for status in scene.seen.values()), default=0)
    while id in scene.members and (id not in scene.seen or scene.seen[id]["applied"] < goal):
        if time.monotonic() > deadline:
            statuses = await scene.cluster.statuses(scene.client)
            raise FailedError(
                f"a snapshot for node {id} was cut, and {CAUGHT_UP_SECONDS:.0f} s later it has not applied {goal}: "
                f"{list(statuses.values())}"
            )
        await asyncio.sleep(0.1)
