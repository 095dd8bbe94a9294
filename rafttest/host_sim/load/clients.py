"""Simulated clients that keep making random calls, both inside the hosts' processes and over the network."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from math import inf
from typing import Final

from rafttest.host_sim.calls import Choices, requests
from rafttest.host_sim.calls.turn import CallFailedError, Turn
from rafttest.host_sim.cluster.cluster import Cluster
from rafttest.host_sim.cluster.node import Node
from rafttest.host_sim.simulation import GROUP

_PAUSE: Final = {"load": 0.12, "client": 0.3}
"""Mean seconds between two test actions of a client, by kind of action."""
_ANSWER_TIMEOUT_SECONDS: Final = 0.2
"""Seconds that a client waits for an action to finish before it moves on to the next."""
_SILENT: Final = 4.0
"""Seconds without requests under the `silence` fault."""


class Clients:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sim = cluster.sim

    def begin(self) -> None:
        """Start the clients, which send requests until the fault phase ends."""
        options = self._sim.options
        for kind in ["load"] * options.clients + ["client"] * options.remote_clients:
            self._sim.begin(self._ask_on(kind))

    async def _ask_on(self, kind: str) -> None:
        sim = self._sim
        while True:
            await asyncio.sleep(sim.soon(_PAUSE[kind]))
            since = sim.loop.now - sim.options.faults.get("silence", inf)
            if 0 <= since < _SILENT:  # Stay silent so that the groups quiesce.
                await asyncio.sleep(_SILENT - since)
            if sim.is_calm:
                return
            await asyncio.wait([self._cluster.play(kind)], timeout=_ANSWER_TIMEOUT_SECONDS)

    async def read(self, node: Node, name: str = GROUP) -> bool:
        """Read on `node` with default arguments, and return True if the read succeeded."""
        with suppress(CallFailedError):
            return await requests.read(self._turn(node, name))
        return False

    async def propose(self, node: Node, name: str = GROUP) -> bool:
        """Propose a request on `node` with default arguments, and return True if it was answered."""
        with suppress(CallFailedError):
            await requests.propose(self._turn(node, name))
            return True
        return False

    def _turn(self, node: Node, name: str) -> Turn:
        if node.program is None or not node.is_ready:
            raise CallFailedError
        return Turn(self._cluster, Choices.from_tape(()), "a plain request", node.program, name)
