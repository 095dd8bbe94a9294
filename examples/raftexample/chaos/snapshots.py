"""Faults that interrupt a snapshot transfer.

    a node joins, or is cut off until the leader has compacted the entries it needs
    ─> a snapshot transfer starts, and is stalled
    ─> its receiver dies, its sender dies, or the connection breaks

The node must still catch up.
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
"""Timeout for the node to catch up after the interruption, while other faults continue."""

_BEHIND_SECONDS: Final = 12.0
_BEGUN_SECONDS: Final = 10.0
_MAX_PIECES: Final = 5
"""A transfer is stalled within this many chunks (256 KiB each) of its start."""


async def disturb(scene: Scene) -> None:
    """Isolate a follower until it needs a snapshot, then interrupt the transfer. Give up if none is needed in time."""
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
    """Interrupt the next snapshot to `receiver`, which the caller has reserved.

    Return False if no transfer starts before the timeout, or before `is_needed` turns false.
    """
    deadline = time.monotonic() + _BEGUN_SECONDS
    with scene.links.trap(receiver, scene.rng.randint(1, _MAX_PIECES)) as trap:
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
    """Wait until the leader has compacted the node's next entry; return False on timeout or if it is removed."""
    deadline = time.monotonic() + _BEHIND_SECONDS
    while time.monotonic() < deadline and id in scene.members:
        await asyncio.sleep(0.05)
        leading = scene.seen.get(scene.leader)
        if leading and id in scene.seen and leading["first_index"] > scene.seen[id]["last_index"] + 1:
            return True
    return False


async def _wait_until_caught_up(scene: Scene, id: int) -> None:
    """Wait until the node has applied the highest commit index of the last poll, or is removed. Raises FailedError."""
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
