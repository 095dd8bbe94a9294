"""Three nodes in one process that talk over TCP, with a transport that has callbacks in place of a node.

python -m examples.tcp_transport

In a new program, take `pyraft.io.Transport`, which calls the node itself: see docs/guide/own-loop.md.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress

from pyraft import Config, MemoryStorage, Peer, RawNode, Role, SnapshotStatus, StepError
from pyraft.host import Limits
from pyraft.io.network import Network
from raftpb import EntryType, Message, MessageType, decode_change

MAX_FRAME_BYTES = 16 << 20
_TICK_SECONDS = 0.02


class Transport:
    """The connections of `pyraft.io.Transport`, without TLS and without a check of who sends.

    `received` is called with each message that arrives, `sent` with each one that left, `failed` with each one that was
    dropped.
    """

    def __init__(
        self,
        received: Callable[[Message], None],
        sent: Callable[[Message], None],
        failed: Callable[[Message], None],
    ) -> None:
        async def deliver(m: Message) -> None:
            received(m)

        self._failed = failed
        self._addresses: dict[int, str] = {}
        self._network = Network(
            1 + secrets.randbits(62),
            "example",
            self._addresses,
            tls=None,
            limits=Limits(message_bytes=MAX_FRAME_BYTES, snapshot_bytes=MAX_FRAME_BYTES),
            deliver=deliver,
            report=lambda m, is_sent: sent(m) if is_sent else failed(m),
            checks_ids=False,
        )

    async def listen(self, host: str) -> int:
        """Accept connections; return the port."""
        return int((await self._network.start(f"{host or '0.0.0.0'}:0")).rpartition(":")[2])

    def connect(self, peers: Mapping[int, tuple[str, int]]) -> None:
        """Send to each of `peers`, by id."""
        self._addresses.update({id: f"{host}:{port}" for id, (host, port) in peers.items()})

    def send(self, m: Message) -> None:
        """Send `m` when its turn comes; dropped if its receiver is unknown or too far behind."""
        if m.to in self._addresses:
            self._network.send(m)
        else:
            self._failed(m)

    async def close(self) -> None:
        """End everything."""
        await self._network.close()


class Server:
    """A node, its log in memory, and its transport. Everything runs in one event loop, so that no lock is needed."""

    def __init__(self, id: int, founders: list[int]) -> None:
        self.log = MemoryStorage()
        self.node = RawNode(Config(id=id, storage=self.log))
        self.node.bootstrap([Peer(one) for one in founders])
        self.transport = Transport(self._step, self._sent, self._dropped)
        self.applied: list[str] = []
        self._wake = asyncio.Event()

    def propose(self, text: str) -> None:
        """Ask for `text` to be replicated."""
        self.node.propose(text.encode())
        self._wake.set()

    def leads(self) -> bool:
        """True if this node takes itself for the leader."""
        return self.node.basic_status().soft_state.role is Role.StateLeader

    async def run(self) -> None:
        """Pass time, and do what the node asks for."""
        clock = asyncio.create_task(self._tick())
        try:
            while True:
                await self._wake.wait()
                self._wake.clear()
                while self.node.has_ready():
                    self._handle_ready()
        finally:
            clock.cancel()

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(_TICK_SECONDS)
            self.node.tick()
            self._wake.set()

    def _handle_ready(self) -> None:
        ready = self.node.ready()
        if ready.snapshot is not None:
            self.log.apply_snapshot(ready.snapshot)
        self.log.append(ready.entries)
        if ready.hard_state is not None:
            self.log.set_hard_state(ready.hard_state)
        for m in ready.messages:
            self.transport.send(m)
        for entry in ready.committed_entries:
            if entry.type is not EntryType.EntryNormal:
                self.node.apply_conf_change(decode_change(entry))
            elif entry.data:
                self.applied.append(entry.data.decode())
        self.node.advance()

    def _step(self, m: Message) -> None:
        with suppress(StepError):  # not a message that a node of this group could have sent
            self.node.step(m)
            self._wake.set()

    def _sent(self, m: Message) -> None:
        if m.type is MessageType.MsgSnap:
            self.node.report_snapshot(m.to, SnapshotStatus.SnapshotFinish)
            self._wake.set()

    def _dropped(self, m: Message) -> None:
        self.node.report_unreachable(m.to)
        if m.type is MessageType.MsgSnap:
            self.node.report_snapshot(m.to, SnapshotStatus.SnapshotFailure)
        self._wake.set()


async def run() -> dict[int, list[str]]:
    """Three servers elect a leader and replicate two texts; what each has applied."""
    servers = {id: Server(id, [1, 2, 3]) for id in (1, 2, 3)}
    ports = {id: await server.transport.listen("127.0.0.1") for id, server in servers.items()}
    for id, server in servers.items():
        server.transport.connect({other: ("127.0.0.1", port) for other, port in ports.items() if other != id})
    tasks = [asyncio.create_task(server.run()) for server in servers.values()]
    leader = None
    while leader is None:
        await asyncio.sleep(_TICK_SECONDS)
        leader = next(
            (s for s in servers.values() if s.node.basic_status().soft_state.role.name == "StateLeader"), None
        )
    leader.propose("hello")
    leader.propose("over TCP")
    while any(len(server.applied) < 2 for server in servers.values()):
        await asyncio.sleep(_TICK_SECONDS)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    for server in servers.values():
        await server.transport.close()
    return {id: server.applied for id, server in servers.items()}


def main() -> None:
    """Show that all three have applied the same."""
    for id, applied in asyncio.run(run()).items():
        print(f"node {id} applied: {', '.join(applied)}")


if __name__ == "__main__":
    main()
