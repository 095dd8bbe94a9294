"""System: what is measured. A module for each says how a node is started, who leads, and how requests look."""

from __future__ import annotations

import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Generic, NamedTuple, Protocol, TypeVar

from benchmarks.cluster_load.wire import Address, split_message
from pyraft.processes import LOOPBACK, Child, NodeDiedError, Supervisor

NODES: Final = 3
_START_SECONDS: Final = 30.0
_LOG_LINES: Final = 12


class ClusterError(Exception):
    """A cluster did not start, or has ended."""


class Reply(NamedTuple):
    """An answer: what went wrong, if anything did, its body, and where it ends among the bytes that have come."""

    problem: str
    body: bytes
    end: int


class Requests(Protocol):
    """The form of a store's requests and answers. `HttpRequests` has the half that all stores with HTTP share."""

    @property
    def name(self) -> str:
        """The name by which the load generator finds them."""
        ...

    @property
    def is_stream(self) -> bool:
        """Tells whether all clients share one connection to `Place.stream`, with a `pyraft.host.Client`; then a request
        is what that takes, and `split` is not called.
        """
        ...

    def put(self, key: bytes, value: bytes) -> bytes:
        """Return the request that writes `value`, and is answered once that is committed."""
        ...

    def get(self, key: bytes) -> bytes:
        """Return the request that reads `key`, linearizably."""
        ...

    def shown(self, value: bytes) -> bytes:
        """Return `value` as the answer to a read has it somewhere in its body."""
        ...

    def split(self, data: bytes) -> Reply | None:
        """Return the first answer in `data`, or None if part of it has not come yet. Raises WireError."""
        ...


class HttpRequests:
    """Answers over HTTP."""

    is_stream: bool = False

    def split(self, data: bytes) -> Reply | None:
        """See Requests."""
        message = split_message(data)
        if message is None:
            return None
        status = message.first[1]
        problem = "" if status.startswith(b"2") else f"{status.decode()}: {message.body[:200]!r}"
        return Reply(problem, message.body, message.end)


@dataclass(frozen=True)
class Place:
    """A node's number from 1, its ports, and a directory of its own. `peers`: all nodes' ports, by id; `stream`: the
    port for clients of the stream, if it has one.
    """

    id: int
    client: Address
    stream: Address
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


class System(Nodes, Protocol):
    """A store that is replicated on three nodes."""

    @property
    def name(self) -> str:
        """The name in tables."""
        ...

    @property
    def requests(self) -> Requests:
        """Its requests and answers."""
        ...

    def figures(self, place: Place) -> Mapping[str, float]:
        """Ask a node for what it has done since it began, by the names of `Host.figures`, as far as it knows."""
        ...


S_co = TypeVar("S_co", bound=Nodes, covariant=True)


class Cluster(Supervisor[Child], Generic[S_co]):
    """Three nodes that run. Use it in a `with` block: no process outlives it."""

    def __init__(self, system: S_co, directory: Path, options: tuple[str, ...] = ()) -> None:
        """Start `system`; `options` are appended to each node's command line. Raises ClusterError."""
        super().__init__({id: Child() for id in range(1, NODES + 1)})
        self.system = system
        self.places: dict[int, Place] = {}
        try:
            peers = {id: (LOOPBACK, node.reserve_port()) for id, node in self.nodes.items()}
            for id, node in self.nodes.items():
                client, stream = (LOOPBACK, node.reserve_port()), (LOOPBACK, node.reserve_port())
                place = self.places[id] = Place(id, client, stream, peers, directory / f"node-{id}")
                command = system.command(place)
                node.command, node.environment = (*command.arguments, *options), command.environment
                node.cwd, node.log = place.directory, place.directory / "log"  # nothing there is imported by accident
            self.start_all()
        except BaseException:
            self.close()
            raise

    def leader(self, seconds: float = _START_SECONDS) -> int:
        """Return the id of the leader, once all nodes agree on it. Raises ClusterError if they do not in time."""
        deadline = time.monotonic() + seconds
        while True:
            self.check()
            leaders = set()
            for place in self.places.values():
                with suppress(OSError):
                    leaders.add(self.system.leader(place))
                    continue
                leaders.add(0)
            if len(leaders) == 1 and leaders != {0}:
                return leaders.pop()
            if time.monotonic() > deadline:
                raise ClusterError(f"{self.system.title}: no leader after {seconds:.0f} s\n{self._tails()}")
            time.sleep(0.1)

    def check(self) -> None:
        """Raise ClusterError if a node has ended."""
        try:
            super().check()
        except NodeDiedError as error:
            raise ClusterError(f"{self.system.title}: {error}") from None

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to every node."""
        for id in self.nodes:
            self.process(id).send_signal(number)

    def _tails(self) -> str:
        return "\n".join(f"node {id}:\n{self.tail(id, _LOG_LINES)}" for id in self.nodes)
