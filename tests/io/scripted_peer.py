"""One `Transport` in virtual time, and peers that the test plays frame by frame."""

import asyncio
import functools
import struct
from contextlib import asynccontextmanager
from random import Random
from unittest.mock import patch

from pyraft import Config, MemoryStorage, RawNode
from pyraft.io import Limits, Transport
from pyraft.net.framing import Kind, encode_frame, split_frame
from pyraft.net.tcp import TcpStreams
from pyraft.util.system import System
from raftpb import Message, MessageType
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.network import VirtualNetwork

ME = 7
LATENCY = 0.001
HOST, OWN_PORT, PEER_PORT = "127.0.0.1", 7107, 7102
PEER_ADDRESS = f"{HOST}:{PEER_PORT}"


def virtual(test):
    @functools.wraps(test)
    def run(**given):
        loop = VirtualLoop()
        loop.network = VirtualNetwork(loop, Random(1), lambda *_: LATENCY, lambda _: None)
        streams = functools.partial(TcpStreams, system=System(make_socket=loop.network.make_socket))
        try:
            with patch("pyraft.io.network.TcpStreams", streams):
                loop.run_until_complete(asyncio.wait_for(test(**given), 600))
            assert not loop.find_failures()
        finally:
            loop.end()

    return run


class NotingNode:
    """The part of a `NodeProxy` that a transport uses. It only notes what it is given."""

    def __init__(self, storage):
        self.raw = RawNode(Config(id=ME, storage=storage))
        self.received, self.unreachable = [], []

    def step(self, m):
        self.received.append(m)

    def report_unreachable(self, id):
        self.unreachable.append(id)


@asynccontextmanager
async def running(storage=None, **limits):
    """Yield a node and its transport, which knows the address of node 2."""
    node = NotingNode(storage or MemoryStorage())
    peers = {ME: f"{HOST}:{OWN_PORT}", 2: PEER_ADDRESS}
    async with Transport(node, group="g", peers=peers, limits=Limits(**limits)) as transport:
        yield node, transport


def hello(id=2, to=ME):
    return struct.pack("!12sQQQQ", b"pyraft.io 1\n", id, to, 2**20, 2**20) + b"g"


def heartbeat(to=2, from_=ME, **more):
    return Message(MessageType.MsgHeartbeat, to, from_, 1, **more)


async def settle():
    await asyncio.sleep(10 * LATENCY)


class Peer(asyncio.Protocol):
    """Keeps the frames that arrive. It answers nothing, and never hangs up, unless the test says so."""

    def __init__(self):
        self.frames, self.is_dropped, self._buffer = [], False, bytearray()

    def connection_made(self, transport):
        self.socket = transport

    def data_received(self, data):
        self._buffer += data
        while frame := split_frame(self._buffer, 2**30):
            self.frames.append(frame[:2])
            del self._buffer[: frame[2]]

    def eof_received(self):
        self.is_dropped = True
        return True

    def connection_lost(self, _):
        self.is_dropped = True

    def bodies(self, kind):
        return [body for one, body in self.frames if one == kind]

    async def say(self, kind, body=b""):
        self.socket.write(encode_frame(kind, body))
        await settle()


async def connect():
    _, peer = await asyncio.get_running_loop().create_connection(Peer, HOST, OWN_PORT)
    await settle()
    return peer


async def greet(id=2):
    peer = await connect()
    await peer.say(Kind.HELLO, hello(id))
    return peer


async def dialled_by(transport):
    """Make the transport dial node 2, and return that end, which has not answered yet."""
    peer = Peer()
    server = await asyncio.get_running_loop().create_server(lambda: peer, HOST, PEER_PORT)
    transport.send([heartbeat()])
    await settle()
    server.close()
    return peer
