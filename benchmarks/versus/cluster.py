"""Cluster: three nodes as processes on loopback, each with its own ports and directory."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from benchmarks.versus.asking import Address
from pyraft.processes import LOOPBACK, Child, NodeDiedError, Supervisor

NODES: Final = 3
_START_SECONDS: Final = 30.0
_LOG_LINES: Final = 12


class ClusterError(Exception):
    """A cluster did not start, or has ended."""


class Usage(NamedTuple):
    """The processor time of a process so far, with all its threads, and its memory."""

    cpu_seconds: float
    resident_bytes: int


@dataclass(frozen=True)
class Place:
    """A node's number from 1, its ports, and a directory of its own. `peers`: all nodes' ports, by id."""

    id: int
    client: Address
    peers: Mapping[int, Address]
    directory: Path

    @property
    def peer(self) -> Address:
        """The address at which other nodes reach it."""
        return self.peers[self.id]


@dataclass(frozen=True)
class Command:
    """The command line that starts a node, and its environment."""

    arguments: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)


class Nodes(Protocol):
    """How the three nodes of a cluster are started."""

    @property
    def title(self) -> str:
        """A description for people."""
        ...

    def build(self) -> None:
        """Make what has to be made once. Raises NotBuiltError if it cannot run here; the text says why."""
        ...

    def command(self, place: Place) -> Command:
        """Return how the node at `place` is started."""
        ...

    def leader(self, place: Place) -> int:
        """Ask a node for the id of the leader; 0 if it knows none. Raises OSError if it does not answer yet."""
        ...


class Cluster(Supervisor[Child]):
    """Three nodes that run. Use it in a `with` block: no process outlives it."""

    def __init__(self, title: str, command_of: Callable[[Place], Command], directory: Path) -> None:
        """Start each node with the command for its place. Raises ClusterError."""
        super().__init__({id: Child() for id in range(1, NODES + 1)})
        self.title = title
        self.places: dict[int, Place] = {}
        try:
            peers = {id: (LOOPBACK, node.reserve_port()) for id, node in self.nodes.items()}
            for id, node in self.nodes.items():
                client = (LOOPBACK, node.reserve_port())
                place = self.places[id] = Place(id, client, peers, directory / f"node-{id}")
                command = command_of(place)
                node.command, node.environment = command.arguments, command.environment
                node.cwd, node.log = place.directory, place.directory / "log"  # nothing there is imported by accident
            self.start_all()
        except BaseException:
            self.close()
            raise

    def leader(self, ask_node: Callable[[Place], int]) -> int:
        """Return the id of the leader, once all nodes agree on it; `ask_node` is as `Nodes.leader`.

        Raises ClusterError if they do not agree in time.
        """
        deadline = time.monotonic() + _START_SECONDS
        while True:
            self.check()
            leaders = set()
            for place in self.places.values():
                with suppress(OSError):
                    leaders.add(ask_node(place))
                    continue
                leaders.add(0)
            if len(leaders) == 1 and leaders != {0}:
                return leaders.pop()
            if time.monotonic() > deadline:
                raise ClusterError(f"{self.title}: no leader after {_START_SECONDS:.0f} s\n{self._tails()}")
            time.sleep(0.1)

    def check(self) -> None:
        """Raise ClusterError if a node has ended."""
        try:
            super().check()
        except NodeDiedError as error:
            raise ClusterError(f"{self.title}: {error}") from None

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to every node."""
        for id in self.nodes:
            self.process(id).send_signal(number)

    def usage(self, id: int) -> Usage:
        """Return what a node has used, from /proc; zeros on a system without it."""
        try:
            stat = Path(f"/proc/{self.process(id).pid}/stat").read_text(encoding="utf-8")
        except OSError:
            return Usage(0.0, 0)
        after_name = stat.rpartition(")")[2].split()
        user, system, pages = int(after_name[11]), int(after_name[12]), int(after_name[21])
        return Usage((user + system) / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE"))

    def _tails(self) -> str:
        return "\n".join(f"node {id}:\n{self.tail(id, _LOG_LINES)}" for id in self.nodes)
