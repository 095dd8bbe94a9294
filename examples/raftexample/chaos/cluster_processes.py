"""Runs a cluster of real processes on the loopback interface, and kills, pauses and restarts them.

Node N keeps its data in `node-N` and its log output in `node-N.log`, under one directory. No process outlives the
`with` block.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from pyraft.processes import LOOPBACK, Child, NodeDiedError, Process, Supervisor
from pyraft.util.command import import_root

from ..client import Client, NodeStatus, RefusedError, UnknownOutcomeError

__all__ = ["SOURCE", "ClusterProcesses", "NodeDiedError", "NodeProcess"]

SOURCE = import_root(__package__)


@dataclass(kw_only=True)
class NodeProcess(Child):
    """One node, with its ports for clients and for other nodes."""

    id: int
    data: Path
    port: int = 0
    peer_port: int = 0
    entrance: int = 0
    """The port through which other nodes reach this node; 0 if they use `peer_port` directly."""

    @property
    def url(self) -> str:
        """The URL for clients."""
        return f"http://{LOOPBACK}:{self.port}"

    @property
    def peer_url(self) -> str:
        """The URL for other nodes."""
        return f"http://{LOOPBACK}:{self.entrance or self.peer_port}"


class ClusterProcesses(Supervisor[NodeProcess]):
    """Supervises nodes 1..size and any created by `add`. `options` are appended to each node's command line.

    `open_entrance` puts a proxy in front of a node: given the node's ID and peer port, it returns the port that other
    nodes should use. `start_process` replaces `subprocess` for starting a node, given its command line and output file.
    """

    def __init__(
        self,
        directory: Path,
        size: int = 3,
        options: Sequence[str] = (),
        open_entrance: Callable[[int, int], int] | None = None,
        start_process: Callable[[Sequence[str], Path], Process] | None = None,
    ) -> None:
        super().__init__({}, start_process)
        self.directory = directory
        self._open_entrance = open_entrance
        self.options = tuple(options)
        self.urls: dict[int, str] = {}
        self._has_moved = False
        for id in range(1, size + 1):
            self.add(id)
        self._initial_members = {id: node.peer_url for id, node in self.nodes.items()}

    def add(self, id: int) -> NodeProcess:
        """Create a node with its own ports, without starting it or adding it to the cluster's members."""
        node = NodeProcess(id=id, data=self.directory / f"node-{id}", log=self.directory / f"node-{id}.log", cwd=SOURCE)
        self.nodes[id] = node
        self.move(id)
        return node

    def move(self, id: int) -> None:
        """Assign new ports to a stopped node. After a move, nodes restart with `--join` and the running nodes' URLs."""
        node = self.nodes[id]
        self._has_moved = self._has_moved or node.port != 0
        if node.process is not None:
            raise ValueError(f"node {id} is running")
        node.port, node.peer_port = node.reserve_port(), node.reserve_port()
        self.urls[id] = node.url
        if self._open_entrance is not None:
            node.entrance = self._open_entrance(id, node.peer_port)

    def command(self, id: int) -> list[str]:
        """Return a node's command line: `--cluster` for an initial member, otherwise `--join` with the running nodes.

        Once any node has moved, an initial member that already has a data directory also gets `--join`.
        """
        node = self.nodes[id]
        command = [sys.executable, "-m", __package__.rpartition(".")[0], "--id", str(id), "--advertise", node.peer_url]
        if id in self._initial_members and not (self._has_moved and node.data.exists()):
            command += ["--cluster", ",".join(f"{one}={url}" for one, url in self._initial_members.items())]
        else:
            others = [other for other in self.nodes.values() if other.id != id]
            members = [other.peer_url for other in others if other.process is not None] or [others[0].peer_url]
            command += ["--join", ",".join(members)]
        if node.entrance:
            command += ["--listen", f"http://{LOOPBACK}:{node.peer_port}"]
        return [*command, "--port", str(node.port), "--data-dir", str(node.data), *self.options]

    async def statuses(self, client: Client, ids: Iterable[int] | None = None) -> dict[int, NodeStatus]:
        """Return the status of each running node that answers."""
        asked = list(self.running() if ids is None else ids)
        results = await asyncio.gather(*(client.status(id) for id in asked), return_exceptions=True)
        answers = {}
        for id, answer in zip(asked, results, strict=True):
            if isinstance(answer, NodeStatus):
                answers[id] = answer
            elif not isinstance(answer, RefusedError | UnknownOutcomeError):
                raise answer
        return answers

    async def wait_for_leader(self, client: Client, seconds: float = 60.0) -> int:
        """Wait until the running nodes agree on a leader among them, and return its id.

        Raises NodeDiedError if a node ends meanwhile, TimeoutError if it takes longer than `seconds`.
        """
        deadline = time.monotonic() + seconds
        while True:
            self.check()
            statuses = await self.statuses(client)
            running = self.running()
            leaders = {status.leader for status in statuses.values()}
            if len(statuses) == len(running) and len(leaders) == 1 and leaders <= set(running):
                return leaders.pop()
            if time.monotonic() > deadline:
                raise TimeoutError(f"no leader after {seconds:.0f} s; the nodes say {list(statuses.values())}")
            await asyncio.sleep(0.05)

    async def wait_until_equal(self, client: Client, seconds: float = 60.0) -> NodeStatus:
        """Wait until the running nodes have the same state, including all acknowledged writes. Return one's status.

        Raises the same errors as `wait_for_leader`. The message of the TimeoutError shows the differences.
        """
        deadline = time.monotonic() + seconds
        leader = await self.wait_for_leader(client, seconds)
        await client.get(leader, "key")  # force a current read: freshly started nodes may agree on an older state
        while True:
            self.check()
            statuses = await self.statuses(client)
            states = {(status.commit, status.applied, status.digest) for status in statuses.values()}
            if len(statuses) == len(self.running()) and len(states) == 1:
                return next(iter(statuses.values()))
            if time.monotonic() > deadline:
                raise TimeoutError(f"the nodes differ after {seconds:.0f} s: {list(statuses.values())}")
            await asyncio.sleep(0.05)
