"""Availability checker: polls the cluster and requires it to serve whenever it can.

The cluster can serve if some running node reaches a quorum. After a fault begins or ends, a write must be acknowledged
within a time limit, unless another fault comes first. Observations go to the `Timeline`.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any, Final

from .load import Counts
from .scene import FailedError, Scene
from .timeline import Timeline

_LOOK_SECONDS: Final = 0.25
_ANSWER_SECONDS: Final = 1.0


class Checker:
    """Checks availability. `recoveries` counts recoveries from outages; `slowest` is the longest, in seconds."""

    def __init__(self, scene: Scene, counts: Counts, timeline: Timeline, limit_seconds: float) -> None:
        self.recoveries = 0
        self.slowest = 0.0
        self.longest_gap = 0.0
        """The longest time without an acknowledged write, for whatever reason."""
        self._scene = scene
        self._counts = counts
        self._timeline = timeline
        self._limit = limit_seconds
        self._up: dict[int, int] = {}
        """Maps each node id to the pid of its last process that answered."""
        self._seen: object = None
        self._since = time.monotonic()
        self._can_serve = False
        self._is_recovering = False

    async def watch(self) -> None:
        """Check until cancelled. Raises FailedError if the cluster does not serve in time."""
        looking = asyncio.create_task(self._look_again())
        try:
            while not looking.done():
                await self._check(time.monotonic())
                await asyncio.sleep(0.02)
            looking.result()
        finally:
            looking.cancel()

    async def _look_again(self) -> None:
        while True:
            await self._look()
            await asyncio.sleep(_LOOK_SECONDS)

    # -- availability

    async def _check(self, now: float) -> None:
        last_write = self._counts.last_write
        self.longest_gap = max(self.longest_gap, now - last_write)
        scene = self._scene
        up = {id for id in scene.cluster.running() if self._up.get(id) == self._number(id)}
        seen = (up, scene.links.closed_ways, tuple(scene.voters))
        if seen != self._seen:
            could_serve, self._can_serve = self._can_serve, scene.can_serve(up)
            self._is_recovering = self._can_serve and (self._is_recovering or not could_serve)
            self._seen = seen
            self._since = now
        if not self._can_serve:
            return
        if self._is_recovering and last_write > self._since:
            self._is_recovering = False
            self.recoveries += 1
            self.slowest = max(self.slowest, last_write - self._since)
        if now - max(self._since, last_write) > self._limit:
            statuses = await scene.cluster.statuses(scene.client)
            raise FailedError(
                f"nodes {sorted(up)} run, and ways {sorted(scene.links.closed_ways)} are cut; for {self._limit:.0f} s "
                f"no write was acknowledged: {list(statuses.values())}"
            )

    def _number(self, id: int) -> int:
        process = self._scene.cluster.nodes[id].process
        return process.pid if process is not None else 0

    # -- polling

    async def _look(self) -> None:
        scene = self._scene
        running = scene.cluster.running()
        numbers = {id: self._number(id) for id in running}
        asked = {id: asyncio.create_task(scene.client.describe(id)) for id in running}
        if asked:
            await asyncio.wait(asked.values(), timeout=_ANSWER_SECONDS)
        statuses: dict[int, dict[str, Any]] = {}
        for id, task in asked.items():
            if task.done() and task.exception() is None:
                statuses[id] = task.result()
                self._up[id] = numbers[id]
            task.cancel()
        scene.seen = statuses
        leaders = [(one["term"], id) for id, one in statuses.items() if one["leader"] == id]
        scene.leader = max(leaders, default=(0, 0))[1]
        marks, scene.marks[:] = scene.marks[:], []
        self._timeline.add(self._counts.writes, {id: self._state(id, statuses) for id in scene.cluster.nodes}, marks)

    def _state(self, id: int, statuses: dict[int, dict[str, Any]]) -> str:
        """Return a node's state as the timeline labels it."""
        scene = self._scene
        node = scene.cluster.nodes[id]
        if node.process is None:
            return "down"
        if node.paused:
            return "paused"
        if self._up.get(id) != self._number(id):
            return "starting"
        ways = [way for way in scene.links.closed_ways if id in way]
        is_cut = len(ways) >= len(scene.cluster.nodes) - 1
        leads = id in statuses and statuses[id]["leader"] == id
        return ("cut off, " if is_cut else "") + ("leads" if leads else "follows")
