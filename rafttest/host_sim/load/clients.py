"""Clients: programs that keep making drawn calls, in the processes of the hosts and elsewhere."""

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
"""Seconds between two rows of a client, on average."""
_PATIENCE: Final = 0.2
"""A client goes on after so many seconds, also without an answer."""
_SILENT: Final = 4.0
"""Seconds without any request."""


class Clients:
    """All clients of all groups."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sim = cluster.sim

    def begin(self) -> None:
        """Let them ask until faults are over."""
        options = self._sim.options
        for kind in ["load"] * options.clients + ["client"] * options.remote_clients:
            self._sim.begin(self._ask_on(kind))

    async def _ask_on(self, kind: str) -> None:
        sim = self._sim
        while True:
            await asyncio.sleep(sim.soon(_PAUSE[kind]))
            since = sim.loop.now - sim.options.faults.get("silence", inf)
            if 0 <= since < _SILENT:  # so that groups come to rest
                await asyncio.sleep(_SILENT - since)
            if sim.is_calm:
                return
            await asyncio.wait([self._cluster.play(kind)], timeout=_PATIENCE)

    async def read(self, node: Node, name: str = GROUP) -> bool:
        """Make a plain read on `node`; return whether that was possible."""
        with suppress(CallFailedError):
            return await requests.read(self._turn(node, name))
        return False

    async def propose(self, node: Node, name: str = GROUP) -> bool:
        """Make a plain request on `node`; return whether it was answered."""
        with suppress(CallFailedError):
            await requests.propose(self._turn(node, name))
            return True
        return False

    def _turn(self, node: Node, name: str) -> Turn:
        if node.program is None or not node.is_ready:
            raise CallFailedError
        return Turn(self._cluster, Choices.from_tape(()), "a plain request", node.program, name)
