"""A cluster of real processes on loopback: started, killed, paused and started again.

Node N keeps its data in `node-N` and its log in `node-N.log` below one directory. Whatever happens, no process outlives
the `with` block.
"""

from __future__ import annotations

import asyncio
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Protocol

from pyraft.command import import_root

from .client import Client, NodeStatus, RefusedError, UnknownOutcomeError

SOURCE = import_root(__package__)
LOOPBACK = "127.0.0.1"


class NodeDiedError(Exception):
    """A node ended without having been asked to; the text has the end of its log."""


class Process(Protocol):
    """The part of `subprocess.Popen` that is used here."""

    @property
    def pid(self) -> int: ...

    def poll(self) -> int | None: ...

    def wait(self, timeout: float | None = None) -> int: ...

    def send_signal(self, sig: int) -> None: ...

    def kill(self) -> None: ...


@dataclass
class NodeProcess:
    """One node: its ports, for clients and for other nodes, and its process while there is one."""

    id: int
    port: int
    peer_port: int
    data: Path
    log: Path
    reserved: list[socket.socket] = field(default_factory=list)
    process: Process | None = None
    paused: bool = False
    entrance: int = 0
    """The port at which other nodes reach it, if that is not `peer_port`."""
    may_end: bool = False
    """It is expected to end by itself."""

    @property
    def url(self) -> str:
        """The URL for clients."""
        return f"http://{LOOPBACK}:{self.port}"

    @property
    def peer_url(self) -> str:
        """The URL for other nodes."""
        return f"http://{LOOPBACK}:{self.entrance or self.peer_port}"


class ClusterProcesses:
    """Nodes 1..size, and those that `add` makes. `options` are appended to each node's command line.

    `open_entrance`: given a node's id and the port at which it listens for the others, returns the port at which they
    reach it, if something stands between them. `start_process`: given a command line and the file of its output, starts
    a node, if that is to be done in another way than by `subprocess`.
    """

    def __init__(
        self,
        directory: Path,
        size: int = 3,
        options: Sequence[str] = (),
        open_entrance: Callable[[int, int], int] | None = None,
        start_process: Callable[[Sequence[str], Path], Process] | None = None,
    ) -> None:
        self.directory = directory
        self._open_entrance = open_entrance
        self._start_process = start_process or _start_process
        self.options = tuple(options)
        self.nodes: dict[int, NodeProcess] = {}
        self.urls: dict[int, str] = {}
        self._has_moved = False
        for id in range(1, size + 1):
            self.add(id)
        self._founders = {id: node.peer_url for id, node in self.nodes.items()}

    def __enter__(self) -> ClusterProcesses:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for id in list(self.nodes):
            self.forget(id)

    def add(self, id: int) -> NodeProcess:
        """Make a node with ports of its own; it is neither started nor a member."""
        node = NodeProcess(id, 0, 0, self.directory / f"node-{id}", self.directory / f"node-{id}.log")
        self.nodes[id] = node
        self.move(id)
        return node

    def move(self, id: int) -> None:
        """Give a node that is not running other ports. From then on, nodes get the addresses of those that run."""
        node = self.nodes[id]
        self._has_moved = self._has_moved or node.port != 0
        if node.process is not None:
            raise ValueError(f"node {id} is running")
        reserved = [_reserve_port(), _reserve_port()]
        node.port, node.peer_port = (reservation.getsockname()[1] for reservation in reserved)
        if not sys.platform.startswith("linux"):
            for reservation in reserved:
                reservation.close()
        node.reserved += reserved
        self.urls[id] = node.url
        if self._open_entrance is not None:
            node.entrance = self._open_entrance(id, node.peer_port)

    def forget(self, id: int) -> None:
        """Kill a node if it runs, and give its ports back; its files stay."""
        node = self.nodes.pop(id)
        if node.process is not None:
            node.process.kill()
            node.process.wait()
        for reservation in node.reserved:
            reservation.close()

    def command(self, id: int) -> list[str]:
        """Return the command line of a node: a founding member, or one that finds the cluster at those that run."""
        node = self.nodes[id]
        command = [sys.executable, "-m", __package__, "--id", str(id), "--advertise", node.peer_url]
        if id in self._founders and not (self._has_moved and node.data.exists()):
            command += ["--cluster", ",".join(f"{one}={url}" for one, url in self._founders.items())]
        else:
            others = [other for other in self.nodes.values() if other.id != id]
            members = [other.peer_url for other in others if other.process is not None] or [others[0].peer_url]
            command += ["--join", ",".join(members)]
        if node.entrance:
            command += ["--listen", f"http://{LOOPBACK}:{node.peer_port}"]
        return [*command, "--port", str(node.port), "--data-dir", str(node.data), *self.options]

    def start(self, id: int, command: Sequence[str] = ()) -> None:
        """Start a node, for the first time or again, by its own command line or by another one."""
        node = self.nodes[id]
        if node.process is not None:
            raise ValueError(f"node {id} is running already")
        command = command or self.command(id)
        with node.log.open("ab") as log:
            log.write(f"--- {' '.join(command)}\n".encode())
        node.process = self._start_process(command, node.log)
        node.paused = node.may_end = False

    def start_all(self) -> None:
        """Start every node that is not running."""
        for id, node in self.nodes.items():
            if node.process is None:
                self.start(id)

    def kill(self, id: int) -> None:
        """SIGKILL: the process has no say in it."""
        self._end(id, signal.SIGKILL, 10.0)

    def stop(self, id: int, seconds: float = 10.0) -> int:
        """SIGTERM; returns the exit code. Raises TimeoutExpired, and kills, if it takes longer than `seconds`."""
        return self._end(id, signal.SIGTERM, seconds)

    def wait(self, id: int, seconds: float = 10.0) -> int:
        """Wait for a node that ends by itself; returns the exit code."""
        return self._end(id, None, seconds)

    def expect_end(self, id: int) -> Process:
        """Have `check` accept that a node ends by itself, until it is started again; return its process."""
        self.nodes[id].may_end = True
        return self._running(id)

    def _end(self, id: int, how: signal.Signals | None, seconds: float) -> int:
        node = self.nodes[id]
        process = node.process
        if process is None:
            raise ValueError(f"node {id} is not running")
        if how is not None:
            process.send_signal(how)
        try:
            code = process.wait(seconds)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise
        finally:
            node.process = None
        return code

    def pause(self, id: int) -> None:
        """SIGSTOP: the process neither runs nor ends; its connections stay open."""
        self._running(id).send_signal(signal.SIGSTOP)
        self.nodes[id].paused = True

    def resume(self, id: int) -> None:
        """SIGCONT."""
        self._running(id).send_signal(signal.SIGCONT)
        self.nodes[id].paused = False

    def _running(self, id: int) -> Process:
        process = self.nodes[id].process
        if process is None:
            raise ValueError(f"node {id} is not running")
        return process

    def running(self) -> list[int]:
        """Nodes that have been started and neither killed nor paused."""
        return [id for id, node in self.nodes.items() if node.process is not None and not node.paused]

    def check(self) -> None:
        """Raises NodeDiedError if a node has ended by itself."""
        for id, node in self.nodes.items():
            if node.process is not None and not node.may_end and (code := node.process.poll()) is not None:
                raise NodeDiedError(f"node {id} ended by itself with exit code {code}; its log ends:\n{self.tail(id)}")

    def tail(self, id: int, lines: int = 25) -> str:
        """The end of a node's log."""
        log = self.nodes[id].log
        if not log.exists():
            return "    (nothing)"
        return "\n".join("    " + line for line in log.read_text(errors="replace").splitlines()[-lines:])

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

    async def wait_for_leader(self, client: Client, seconds: float = 20.0) -> int:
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

    async def wait_until_equal(self, client: Client, seconds: float = 20.0) -> NodeStatus:
        """Wait until the running nodes have applied the same, and all that was acknowledged before; return what one of
        them says.

        Raises as `wait_for_leader`; the text of the TimeoutError tells what differs.
        """
        deadline = time.monotonic() + seconds
        leader = await self.wait_for_leader(client, seconds)
        await client.get(leader, "key")  # nodes that have just started may all have the same older state
        while True:
            self.check()
            statuses = await self.statuses(client)
            states = {(status.commit, status.applied, status.digest) for status in statuses.values()}
            if len(statuses) == len(self.running()) and len(states) == 1:
                return next(iter(statuses.values()))
            if time.monotonic() > deadline:
                raise TimeoutError(f"the nodes differ after {seconds:.0f} s: {list(statuses.values())}")
            await asyncio.sleep(0.05)


def _start_process(command: Sequence[str], log: Path) -> Process:
    with log.open("ab") as output:
        return subprocess.Popen(
            command,
            cwd=SOURCE,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,  # an interrupt from the keyboard is this process's to deal with
        )


def _reserve_port() -> socket.socket:
    """A socket bound to a free port.

    On Linux a process may listen at a port that another socket is merely bound to, if both set SO_REUSEADDR, while the
    system gives it to nobody else: so the port stays a node's own while the node is down.
    """
    reservation = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind((LOOPBACK, 0))
    return reservation
