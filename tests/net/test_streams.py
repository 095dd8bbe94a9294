"""`Streams` implementations pass `check_streams`, which detects faulty ones, and hosts run on custom streams."""

import asyncio
import errno
import itertools
import socket
import subprocess
import sys
import tempfile
from contextlib import nullcontext, suppress
from pathlib import Path

import certificates
import pytest
import trustme
from waiting import until

from pyraft.host import BlockingHost, Host, HostOptions, TcpStreams, run_stream
from rafttest.streams import CHECKS, check_streams

ROOT = Path(__file__).parents[2]
_PORTS = itertools.count(1)


@pytest.fixture(autouse=True)
def no_name_server(monkeypatch):
    """A host looks up the name that its streams listen at. Those of these tests are no host's."""
    look_up = socket.getaddrinfo

    def look_up_locally(name, *arguments, **options):
        if name not in ("127.0.0.1", "::1", "localhost"):
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        return look_up(name, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up_locally)


class UnixStreams:
    """Asyncio's streams over Unix sockets, by way of `run_stream`."""

    def __init__(self, folder):
        self.folder = Path(folder)
        self.tasks = set()

    async def connect(self, address, protocol_factory):
        try:
            reader, writer = await asyncio.open_unix_connection(self.folder / address)
        except FileNotFoundError:
            raise ConnectionRefusedError(errno.ECONNREFUSED, address) from None
        self.start(protocol_factory, reader, writer)
        await asyncio.sleep(0)

    def start(self, protocol_factory, reader, writer):
        self.tasks.add(task := asyncio.ensure_future(self.carry(protocol_factory(), reader, writer)))
        task.add_done_callback(self.tasks.discard)

    async def carry(self, protocol, reader, writer):
        async def write(data):
            writer.write(data)
            await writer.drain()

        writer.transport.set_write_buffer_limits(0)
        try:
            await run_stream(protocol, lambda: reader.read(2**16), write)
        finally:
            writer.transport.abort()

    async def listen(self, address, protocol_factory):
        address = address.replace(":0", f":{next(_PORTS)}")
        path = self.folder / address
        if path.exists():
            raise OSError(errno.EADDRINUSE, address)
        server = await asyncio.start_unix_server(lambda *ends: self.start(protocol_factory, *ends), path)

        class Server:
            async def close(self):
                server.close()
                with suppress(FileNotFoundError):
                    path.unlink()

        Server.address = address
        return Server()


@pytest.fixture(scope="module")
def folder():
    with tempfile.TemporaryDirectory() as name:  # short: a socket's path has at most 108 bytes
        yield Path(name)


@pytest.fixture(scope="module")
def tls(folder):
    authority = trustme.CA()
    return {id: certificates.files(folder, f"node-{id}", authority) for id in (1, 2, 3)}


@pytest.mark.slow
@pytest.mark.parametrize("check", [pytest.param(name, marks=[pytest.mark.long] * (name == "hosts")) for name in CHECKS])
@pytest.mark.parametrize("kind", ["tcp", "tls", "unix"])
def test_tcp_tls_and_unix_streams_pass_check_streams(kind, check, tls, folder):
    make = {"tcp": lambda _: TcpStreams(), "tls": lambda n: TcpStreams(tls[n]), "unix": lambda _: UnixStreams(folder)}
    checks_nothing = check == "wrong_name" and kind != "tls"
    with pytest.warns(UserWarning, match="nothing was checked") if checks_nothing else nullcontext():
        asyncio.run(check_streams(make[kind], authenticated=kind == "tls", only=check))


@pytest.mark.long
@pytest.mark.parametrize("uses_tls", [False, True])
def test_grpc_streams_pass_check_streams(uses_tls, tls, folder):
    program = GRPC.format(folder=str(folder), tls=uses_tls)
    # Use a subprocess, because gRPC's threads would outlive this test, and other tests fork or count threads.
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False, cwd=ROOT)
    assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr


GRPC = """
import asyncio
from examples.shardkv.rpc.streams import GrpcStreams
from pyraft.host import TlsFiles
from rafttest.streams import check_streams

def make(id):
    files = [f"{folder}/node-{{id}}.{{end}}" for end in ("pem", "key", "ca")]
    return GrpcStreams(TlsFiles(*files) if {tls} else None)

asyncio.run(check_streams(make, authenticated={tls}))
"""


@pytest.mark.long
def test_tcp_node_and_grpc_node_each_report_that_their_peer_uses_another_kind_of_stream():
    done = subprocess.run([sys.executable, "-c", MIXED], capture_output=True, text=True, check=False, cwd=ROOT)
    assert done.returncode == 0, done.stderr


MIXED = """
import asyncio
from examples.shardkv.rpc.streams import GrpcStreams
from pyraft.host import Host, HostOptions
from pyraft.processes import free_ports

class Nothing:
    def apply(self, requests): return [b"" for _ in requests]
    def capture(self): return bytes
    def install(self, data): pass

async def main():
    founders = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(2), 1)}
    options = [HostOptions(cluster="c", node=id, data_dir=None, founders=founders) for id in founders]
    async with await Host.open(options[0]) as tcp, await Host.open(options[1], streams=GrpcStreams()) as grpc:
        for host in (tcp, grpc):
            await host.open_group("main", Nothing())
        for host, peer, text in ((tcp, 2, "the same kind of streams"), (grpc, 1, "must use gRPC streams")):
            while text not in str(host.peers().get(peer)):
                await asyncio.sleep(0.01)

asyncio.run(asyncio.wait_for(main(), 60))
"""


class WithoutBackPressure(UnixStreams):
    async def carry(self, protocol, reader, writer):
        protocol.pause_writing = protocol.resume_writing = lambda: None
        await super().carry(protocol, reader, writer)


class LosingBytes(UnixStreams):
    async def carry(self, protocol, reader, writer):
        write = writer.write
        writer.write = lambda data: write(data[1:])
        await super().carry(protocol, reader, writer)


class NeverRefused(UnixStreams):
    async def connect(self, address, protocol_factory):
        raise ConnectionRefusedError("no errno")


class BareServer(UnixStreams):
    async def listen(self, address, protocol_factory):
        return await asyncio.get_running_loop().create_server(protocol_factory, "127.0.0.1", 0)


@pytest.mark.parametrize(
    ("broken", "check", "text"),
    [
        (BareServer, "order", "has no `address`"),
        (WithoutBackPressure, "stalled_reader", "reads nothing"),
        (LosingBytes, "order", "bytes came"),
        (NeverRefused, "refused", "no errno"),
        (UnixStreams, "wrong_name", "was admitted"),
    ],
)
def test_check_streams_detects_each_faulty_implementation(broken, check, text, folder):
    with pytest.raises(AssertionError, match=f"{check}: .*{text}"):
        asyncio.run(check_streams(lambda _: broken(folder), authenticated=True, only=check))


@pytest.mark.slow
@pytest.mark.parametrize("broken", [LosingBytes, WithoutBackPressure])
def test_check_streams_detects_faulty_implementations_with_its_default_settings(broken, folder):
    with pytest.raises(AssertionError, match=r"bytes came|reads nothing"):
        asyncio.run(check_streams(lambda _: broken(folder)))


def test_unauthenticated_streams_are_refused_when_tls_is_configured(tls, folder):
    async def run():
        founders = {1: "a:1", 2: "b:2"}
        options = [HostOptions(cluster="c", node=id, data_dir=None, founders=founders, tls=tls[id]) for id in founders]
        async with (
            await Host.open(options[0], streams=UnixStreams(folder)) as first,
            await Host.open(options[1], streams=UnixStreams(folder)),
        ):
            await first.open_group("g", Nothing())
            await until(lambda: "is not authenticated" in str(first.peers()))
            assert not first.peers()[2].connected

    asyncio.run(run())


class Nothing:
    def apply(self, requests):
        return [request.data for request in requests]

    def capture(self):
        return bytes

    def install(self, data):
        pass


@pytest.mark.slow
def test_a_blocking_host_listens_on_custom_streams(folder):
    options = HostOptions(cluster="c", node=1, data_dir=None, founders={1: "alone:1"})
    with BlockingHost(options, streams=UnixStreams(folder)) as host:
        assert host.open_group("g", Nothing()).propose(b"x").result(30) == b"x"
        assert (folder / "alone:1").exists()


def test_an_invalid_streams_argument_raises_type_error_before_the_directory_is_created(tmp_path):
    options = HostOptions(cluster="c", node=1, founders={1: "alone:1"}, data_dir=tmp_path / "data")
    with pytest.raises(TypeError, match="expected Streams"):
        asyncio.run(Host.open(options, streams="grpc"))
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
def test_a_custom_stream_that_raises_a_non_os_error_is_reconnected(folder):
    class Nothing:
        def apply(self, requests):
            return [b"done" for _ in requests]

        def capture(self):
            return bytes

        def install(self, data):
            pass

    class Failing(UnixStreams):
        attempts = 0

        async def connect(self, address, protocol_factory):
            self.attempts += 1
            if self.attempts == 1:
                raise EOFError
            if self.attempts > 2:
                return await super().connect(address, protocol_factory)

            async def fail(*_):
                raise EOFError

            async def carry():
                with suppress(EOFError):
                    await run_stream(protocol_factory(), fail, fail)

            self.tasks.add(asyncio.ensure_future(carry()))
            return await asyncio.sleep(0)

    async def scenario():
        founders = {1: "failing:1", 2: "failing:2"}
        one, two = (
            HostOptions(cluster="c", node=id, data_dir=None, founders=founders, tick_seconds=0.02) for id in founders
        )
        async with (
            await Host.open(one, streams=Failing(folder)) as first,
            await Host.open(two, streams=Failing(folder)) as second,
        ):
            group, _ = [await host.open_group("main", Nothing()) for host in (first, second)]
            await until(lambda: group.leader)
            assert await group.propose(b"x") == b"done"

    asyncio.run(asyncio.wait_for(scenario(), 60))
