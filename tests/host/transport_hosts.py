"""Transports with all that they told their hosts, and peers made of bare frames, which do as a test says."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

import waiting

from pyraft.disk.identity import Identity
from pyraft.host.membership import Members
from pyraft.host.net.frames import Lane, decode_hello, decode_refusal, encode_hello, encode_messages, pack_message
from pyraft.host.net.nodes import Hello, Node, NodeTable
from pyraft.host.net.snapshot_frames import Ask, Offer
from pyraft.host.net.transport import Transport
from pyraft.host.snapshots.store import SnapshotReader, SnapshotStore
from pyraft.net.framing import Kind, encode_frame
from pyraft.net.limits import Limits
from pyraft.net.refusal import Refusal
from pyraft.net.tls import TlsFiles
from raftpb import ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata, encode_message

ANYWHERE = "127.0.0.1:0"
NOBODY = "127.0.0.1:9"  # the discard port: nobody listens
FOUNDED = "f" * 32
QUICK = Limits(
    message_bytes=64 * 1024,
    snapshot_bytes=24 * 2**20,
    queued_messages=50,
    queued_bytes=1024 * 1024,
    handshake_seconds=1.0,
    write_seconds=0.5,
    ping_seconds=1.0,
    first_retry_seconds=0.02,
    last_retry_seconds=0.1,
    refused_retry_seconds=0.1,
    snapshot_grace_seconds=1.0,
    least_snapshot_bytes_per_second=4 * 2**20,
)


def identity(
    node: int, *, cluster: str = "c", cluster_id: str = FOUNDED, directory: int = 0, start: int = 1
) -> Identity:
    """Of a node whose directory is its own, unless said otherwise."""
    return Identity(
        cluster=cluster, cluster_id=cluster_id, node=node, directory=directory or 100 + node, incarnation=start
    )


def nonce(who: Identity) -> int:
    return 1000 * who.directory + who.incarnation


class Host:
    """A transport, and what it told its host."""

    def __init__(
        self,
        node: int | Identity,
        limits: Limits = QUICK,
        *,
        tls: TlsFiles | None = None,
        text: str = "",
        address: str = "",
        nonce_of: Callable[[Identity], int] = nonce,
    ) -> None:
        who = identity(node) if isinstance(node, int) else node
        self.id = who.node
        self.address = ""
        self.received: list[tuple[int, Message]] = []
        self.foundings: list[tuple[int, int]] = []
        self.unreachable: list[tuple[int, int]] = []
        self.snapshots: list[tuple[int, int, bool]] = []
        self.notes: list[tuple[int, int, bytes]] = []
        self.refused_groups: list[tuple[int, int, int, str]] = []
        self.admitted: list[str] = []
        self.raises: Exception | None = None
        self.store = SnapshotStore()
        self.offered: list[int] = []
        """The indexes of snapshots that were offered, once more for each block."""
        self.unwanted: Exception | None = None
        """Raised for what is offered."""
        self.asked: list[Ask] = []
        self.damaged: list[int] = []
        self.nodes = NodeTable(who, nonce=nonce_of(who), admit=self._admit, address=address)
        self.nodes.decode(text)
        self.transport = Transport(
            self.nodes,
            receive=self._receive,
            unreachable=lambda group, peer: self.unreachable.append((group, peer)),
            snapshot_done=lambda group, peer, ok: self.snapshots.append((group, peer, ok)),
            note=lambda sender, kind, data: self.notes.append((sender, kind, data)),
            group_refused=lambda *refusal: self.refused_groups.append(refusal),
            snapshots=self.store,
            offered=self._judge,
            asked=self._answer,
            snapshot_damaged=self.damaged.append,
            limits=limits,
            tls=tls,
        )

    def _receive(self, sender: int, group: int, founding: int, message: Message) -> None:
        self.received.append((group, message))
        self.foundings.append((sender, founding))
        if self.raises is not None:
            raise self.raises

    def _judge(self, sender: int, group: int, founding: int, message: Message) -> None:
        assert message.snapshot is not None
        self.offered.append(message.snapshot.metadata.index)
        if self.unwanted is not None:
            raise self.unwanted

    async def _answer(self, sender: int, ask: Ask) -> tuple[Message, SnapshotReader]:
        self.asked.append(ask)
        message = self.snap(sender, 3 * 2**20, ask.group, ask.index)
        assert message.snapshot is not None
        return message, self.store.open(ask.group, message.snapshot)

    def snap(self, to: int, size: int = 10, group: int = 0, index: int = 5) -> Message:
        """A MsgSnap, and its files in the store."""
        snapshot = made(self.store, size, group, index)
        return Message(MessageType.MsgSnap, to=to, from_=self.id, term=1, snapshot=snapshot)

    def holds(self, message: Message, group: int = 0) -> bool:
        """Whether the snapshot of a message is here, whole."""
        assert message.snapshot is not None
        with self.store.open(group, message.snapshot) as reader:
            return reader.read("state") == content(reader.manifest.file("machine/state").size)

    async def _admit(self, cluster_id: str) -> None:
        await asyncio.sleep(0.01)
        self.admitted.append(cluster_id)

    async def start(self, listen: str = ANYWHERE) -> str:
        self.address = await self.transport.start(listen)
        return self.address

    async def close(self) -> None:
        await self.transport.close()

    def meet(self, id: int, address: str) -> None:
        """The log says that `id` is a member at `address`."""
        self.nodes.hint(id, address)
        self.transport.set_peer(id)

    def connected(self, peer: int) -> bool:
        status = self.transport.peers().get(peer)
        return status is not None and status.connected

    def problem(self, peer: int) -> str:
        status = self.transport.peers().get(peer)
        return status.problem or "" if status is not None else ""

    def refused(self, peer: int) -> int:
        return self.transport.peers()[peer].refused

    def send(self, group: int, message: Message) -> None:
        self.transport.send(group, 0, message)


@asynccontextmanager
async def running(*made: Host) -> AsyncIterator[None]:
    """Hosts that have started, and know nobody."""
    try:
        for host in made:
            await host.start()
        yield
    finally:
        await asyncio.gather(*(host.close() for host in made))


@asynccontextmanager
async def hosts(*ids: int, limits: Limits = QUICK) -> AsyncIterator[list[Host]]:
    """Hosts that know each other and are connected."""
    made = [Host(id, limits=limits) for id in ids]
    async with running(*made):
        for host in made:
            for other in made:
                host.meet(other.id, other.address)
        for host in made:
            await until(lambda host=host: all(host.connected(id) for id in ids if id != host.id))  # type: ignore[misc]
        yield made


@asynccontextmanager
async def alone(limits: Limits = QUICK) -> AsyncIterator[Host]:
    """Node 1, which has heard of its peer 2, but not where it is."""
    one = Host(1, limits)
    async with running(one):
        one.transport.set_peer(2)
        yield one


until = partial(waiting.until, seconds=10)


class Wire:
    """One end of a connection, in the hands of a test."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def frame(self) -> tuple[int, bytes] | None:
        """The next frame; None at the end of the connection."""
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            head = await self.reader.readexactly(9)
            body = await self.reader.readexactly(int.from_bytes(head[:4], "big") - 1)
            return head[8], body
        return None

    async def frame_of(self, *kinds: Kind) -> tuple[int, bytes] | None:
        """The next frame of one of `kinds`; None if the connection ends before."""
        while (frame := await self.frame()) is not None and frame[0] not in kinds:
            pass
        return frame

    async def refusal(self) -> tuple[Refusal, str]:
        """The code and the text of the refusal that comes next."""
        frame = await self.frame_of(Kind.REFUSED)
        assert frame is not None
        return decode_refusal(frame[1])

    async def ended(self) -> bool:
        """The other end hangs up, within 5 seconds."""
        async with asyncio.timeout(5):
            while await self.frame() is not None:
                pass
        return True

    def write(self, data: bytes) -> None:
        self.writer.write(data)

    def send(self, kind: Kind, body: bytes = b"") -> None:
        self.write(encode_frame(kind, body))

    def send_messages(self, *messages: Message, group: int = 0) -> None:
        self.write(frame_of(*messages, group=group))

    async def close(self) -> None:
        self.writer.close()
        with suppress(OSError):
            await self.writer.wait_closed()


def frame_of(*messages: Message, group: int = 0) -> bytes:
    return b"".join(encode_messages([pack_message(group, 0, encode_message(message)) for message in messages]))


@asynccontextmanager
async def stand_in(serve: Callable[[Wire, Lane], Awaitable[None]], node: int = 2) -> AsyncIterator[str]:
    """A peer that shakes hands as node `node` and then does as `serve` does; its address."""

    async def handle(wire: Wire) -> None:
        frame = await wire.frame()
        if frame is None:
            return
        lane, hello = decode_hello(frame[1])
        own = "{}:{}".format(*wire.writer.get_extra_info("sockname"))
        wire.write(encode_hello(Kind.WELCOME, lane, said_by(node, hello.node.id, own)))
        await serve(wire, lane)

    async with listening(handle) as address:
        yield address


@asynccontextmanager
async def listening(handle: Callable[[Wire], Awaitable[None]]) -> AsyncIterator[str]:
    """Somebody who does as `handle` does with each connection; the address."""
    tasks: set[asyncio.Task[None]] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        tasks.add(task)
        wire = Wire(reader, writer)
        try:
            await handle(wire)
        except (asyncio.CancelledError, ConnectionError):
            pass
        finally:
            writer.transport.abort()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def said_by(node: int, to: int, address: str = NOBODY) -> Hello:
    """The hello that the process of Host(node) says."""
    who = identity(node)
    said = Node(id=node, address=address, directory=who.directory, incarnation=who.incarnation, nonce=nonce(who))
    return Hello(cluster=who.cluster, cluster_id=who.cluster_id, to=to, node=said)


@asynccontextmanager
async def stranger(address: str) -> AsyncIterator[Wire]:
    """Somebody who has connected and said nothing yet."""
    host, _, port = address.rpartition(":")
    wire = Wire(*await asyncio.open_connection(host, int(port)))
    try:
        yield wire
    finally:
        await wire.close()


@asynccontextmanager
async def intruder(one: Host, lane: Lane = Lane.MESSAGES, node: int = 2) -> AsyncIterator[Wire]:
    """A connection to `one` as that of another node, which has been welcomed."""
    async with stranger(one.address) as wire:
        wire.write(encode_hello(Kind.HELLO, lane, said_by(node, one.id)))
        frame = await wire.frame()
        assert frame is not None
        assert frame[0] == Kind.WELCOME
        wire.send(Kind.NODES)
        yield wire


def changed(hello: Hello, **changes: object) -> Hello:
    """`hello` with other fields, of its own or of its node."""
    own = {name: value for name, value in changes.items() if name in ("cluster", "cluster_id", "to")}
    of_node = {name: value for name, value in changes.items() if name not in own}
    return replace(hello, node=replace(hello.node, **of_node), **own)  # type: ignore[arg-type]


def heartbeat(sender: int, to: int, term: int = 1) -> Message:
    return Message(MessageType.MsgHeartbeat, to=to, from_=sender, term=term)


def append(sender: int, to: int, size: int) -> Message:
    return Message(MessageType.MsgApp, to=to, from_=sender, term=1, entries=[Entry(term=1, index=1, data=bytes(size))])


def content(size: int) -> bytes:
    """The state in a snapshot: every block is another."""
    return b"".join(number.to_bytes(4) * 2**8 for number in range(size // 2**10 + 1))[:size]


def made(store: SnapshotStore, size: int, group: int = 0, index: int = 5) -> Snapshot:
    """A snapshot in `store`."""
    writer = store.begin(group)
    with writer.open("state") as file:
        file.write(content(size))
    conf_state = ConfState(voters=[1, 2])
    return writer.finish(SnapshotMetadata(conf_state, index, 1), Members(conf_state), b"", has_machine=True)


def offer_of(sender: int, to: int, size: int = 10) -> Offer:
    """What node `sender` offers first."""
    host = Host(sender)
    message = host.snap(to, size)
    assert message.snapshot is not None
    with host.store.open(0, message.snapshot) as reader:
        return Offer(0, 0, encode_message(message), reader.manifest.encode())


def run(test: Coroutine[None, None, None]) -> None:
    asyncio.run(asyncio.wait_for(test, 30))
