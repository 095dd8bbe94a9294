"""Membership changes during the other faults: add a node, remove one, or replace several at once."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from ..client import BadRequestError, RefusedError, UnknownOutcomeError
from . import snapshots
from .scene import FailedError, Scene

WEIGHTS: Final = {"join": 30, "remove": 30, "replace": 40}
"""Relative frequency of each kind of membership change."""
CHANGE_SECONDS: Final = 60.0
"""The time that a membership change may take while nodes are killed."""

_CUT_OFTEN: Final = 0.5
"""Probability of interrupting the first snapshot sent to a joining node."""
_EXTRA_MEMBERS: Final = 2
"""Maximum growth of the cluster beyond its initial size."""


class Membership:
    """Changes a cluster's membership. With `cuts_snapshots`, a joining node's first snapshot may be interrupted."""

    def __init__(self, scene: Scene, *, cuts_snapshots: bool) -> None:
        self._scene = scene
        self._cuts_snapshots = cuts_snapshots
        self._size = len(scene.members)
        self._last_id = max(scene.members)

    async def disturb(self, kind: str) -> None:
        """Let one node join, one leave, or replace several at once; return when that is done.

        Raises FailedError if it takes longer than CHANGE_SECONDS.
        """
        scene = self._scene
        if kind == "join" and len(scene.members) >= self._size + _EXTRA_MEMBERS:
            kind = "remove"
        elif kind == "remove" and len(scene.members) <= self._size:
            kind = "join"
        few = scene.rng.randint(1, max(1, len(scene.members) - 1)) if kind == "replace" else 1
        leaving = scene.rng.sample(scene.members, few) if kind != "join" else []
        joining = [self._last_id + number for number in range(1, few + 1)] if kind != "remove" else []
        staying = [id for id in scene.members if id not in leaving]
        scene.voters = [frozenset(scene.members), frozenset([*staying, *joining])]
        for id in joining:
            scene.cluster.add(id)
            scene.cluster.start(id)
            self._last_id = id
        if self._cuts_snapshots and joining and scene.rng.random() < _CUT_OFTEN:
            changing = asyncio.create_task(self._change(joining, leaving))
            try:
                with scene.holding(joining[:1]):
                    await snapshots.cut_next(scene, joining[0], lambda: not changing.done())
                await changing
            finally:
                changing.cancel()
        else:
            await self._change(joining, leaving)
        scene.members = staying + joining
        scene.voters = [frozenset(scene.members)]
        for id in leaving:
            await scene.wait_unheld(id)
            scene.cluster.forget(id)
            scene.links.close_entrance(id)
        scene.count(kind)

    async def _change(self, joining: list[int], leaving: list[int]) -> None:
        """Retry the change until a member confirms it. Repeating a completed change is harmless."""
        scene = self._scene
        urls = {id: scene.cluster.nodes[id].peer_url for id in joining}
        deadline = time.monotonic() + CHANGE_SECONDS
        while True:
            asked = scene.leader if scene.leader in scene.members else scene.rng.choice(scene.members)
            try:
                await scene.client.change_members(asked, add=urls, remove=leaving)
            except BadRequestError:  # a bug, which no fault explains
                raise
            except (RefusedError, UnknownOutcomeError) as error:
                if time.monotonic() > deadline:
                    statuses = await scene.cluster.statuses(scene.client)
                    raise FailedError(
                        f"{joining} were to join and {leaving} to leave, which took more than {CHANGE_SECONDS:.0f} s. "
                        f"The last answer: {error}. The nodes say {list(statuses.values())}"
                    ) from error
                await asyncio.sleep(0.1)
            else:
                return
