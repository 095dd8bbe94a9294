"""A shardkv node's ports: gRPC authentication and limits, and the authorization of slot move steps."""

import asyncio
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress

import grpc
import pytest
import trustme
from certificates import files
from test_rpc import Stub
from test_store_on_hosts import rest, run

from examples.shardkv import ctl, open_ports, serve, settings
from examples.shardkv.meta.cluster_map import ClusterMap, Move
from examples.shardkv.moves.checks import check_order
from examples.shardkv.node import Node
from examples.shardkv.routes import Routes
from examples.shardkv.rpc import eraftkv_pb2 as pb
from examples.shardkv.rpc import service
from examples.shardkv.rpc.streams import GrpcStreams
from examples.shardkv.shard.commands import GROUP_BYTES, Order, Step
from examples.shardkv.survey import Report, Survey
from pyraft.host import ClientLimits, HostOptions, Limits, NotServedError, RequestRefusedError, Secret, TlsFiles
from pyraft.processes import free_ports
from rafttest.streams import check_streams

QUERY = pb.ClusterShardGroupChangeReq(change_type=pb.QUERY)
DIRECT = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"


def flags(tls):
    return [f"--tls-ca={tls.authority}", f"--tls-cert={tls.certificate}", f"--tls-key={tls.key}"]


@asynccontextmanager
async def served(directory, tls, *more):
    """`shardkv serve` in this process; yields its addresses for clients and for gRPC."""
    peer, clients, port = (f"127.0.0.1:{port}" for port in free_ports(3))
    places = [f"--cluster=1={peer}", f"--servers={clients}", f"--listen={clients}", f"--grpc={port}"]
    own = ["--id=1", f"--data-dir={directory}", "--tick-seconds=0.02", "--min-free-bytes=0"]
    given = serve._parser().parse_args([*own, *places, *flags(tls), *more])
    task = asyncio.create_task(serve._run(*settings.read(given), given))
    try:
        async with Routes([clients], 30.0, tls) as routes:
            while not (await routes.refresh()).nodes:
                await asyncio.sleep(0.02)
        yield clients, port
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


async def is_served(port, credentials=None):
    options = [*DIRECT, ("grpc.ssl_target_name_override", "node-1")]
    opened = grpc.aio.secure_channel(port, credentials, options) if credentials else None
    async with opened or grpc.aio.insecure_channel(port, DIRECT) as channel:
        with suppress(grpc.aio.AioRpcError):
            return (await Stub(channel).change(QUERY, timeout=30.0)).config_version > 0
    return False


@pytest.mark.slow
@pytest.mark.parametrize("is_secured", [False, True])
def test_tls_node_requires_certificates_on_its_grpc_port_with_the_grpc_tls_flag_and_warns_without_it(
    tmp_path, caplog, capsys, monkeypatch, is_secured
):
    monkeypatch.setattr(serve, "tune_garbage_collector", lambda: None)
    authority = trustme.CA()
    node, own = files(tmp_path, "node-1", authority), files(tmp_path, "operator", authority)
    foreign = files(tmp_path, "stranger", trustme.CA(), authority)
    known, other = (grpc.ssl_channel_credentials(*reversed(one.pem())) for one in (own, foreign))

    async def scenario():
        async with served(tmp_path / "1", node, *["--grpc-tls"] * is_secured) as (clients, port):
            assert await is_served(port) != is_secured
            assert await is_served(port, known) == is_secured
            assert not await is_served(port, other)
            assert not await is_served(port, grpc.ssl_channel_credentials(own.pem()[2]))
            assert await ctl.run(["--servers", clients, *flags(own), "status"]) == 0
            return port

    port = run_for(scenario())
    assert (f"open: node 1 asks for no certificate at its gRPC port {port}" in capsys.readouterr().out) != is_secured
    assert caplog.text.count("Add --grpc-tls") == (not is_secured)


def run_for(work):
    return asyncio.run(asyncio.wait_for(work, 60))


@pytest.mark.parametrize(
    ("given", "has_tls", "found"),
    [
        ("--grpc localhost:1 --http 127.0.0.1:2 --admin [::1]:3", False, []),
        ("--grpc a:1 --http a:2 --admin a:3", False, ["gRPC port a:1", "HTTP port a:2", "admin port a:3"]),
        ("--grpc a:1 --grpc-cert c --grpc-key k --admin a:3", True, ["gRPC port a:1"]),
        ("--grpc a:1 --grpc-cert c --grpc-key k --grpc-ca a", True, []),
    ],
)
def test_unauthenticated_ports_are_detected_from_the_serve_flags(given, has_tls, found):
    assert open_ports.find_and_warn(serve._parser().parse_args(["--id=1", *given.split()]), has_tls) == found


def test_status_shows_unknown_for_a_node_that_does_not_report_whether_its_ports_are_unauthenticated():
    old = Report.decode(b'{"node": 1, "problem": "", "note": "", "groups": {}, "refusals": {}}')
    seen = Survey({1: old, 2: Report.decode(Report(2, open_ports=[]).encode())})
    assert list(seen.open_ports()) == ["unknown: node 1 has not said whether its ports are open"]
    assert seen.state(1) == "up"


@asynccontextmanager
async def limited(kind, seconds):
    """A port that takes two connections; yields its number."""
    limits = Limits(connections=1, handshakes=1, handshake_seconds=seconds)
    if kind == "streams":
        server = await GrpcStreams(None, limits).listen("127.0.0.1:0", asyncio.Protocol)
        yield int(server.address.rpartition(":")[2])
        await server.close()
        return
    async with Routes([f"127.0.0.1:{free_ports(1)[0]}"]) as routes:
        server, port = await service.serve(routes, "127.0.0.1:0", None, ClientLimits(connections=2, network=limits))
        yield port
        await server.stop(None)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["streams", "service"])
@pytest.mark.parametrize("said", [b"", PREFACE], ids=["silent", "idle"])
def test_connection_without_a_call_is_closed_after_a_timeout(monkeypatch, kind, said):
    monkeypatch.setattr(service, "_IDLE_SECONDS", 0.2)

    async def scenario():
        async with limited(kind, 0.2) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(said)
            with suppress(ConnectionError):
                await asyncio.wait_for(reader.read(), 10)
            writer.close()

    run_for(scenario())


@pytest.mark.parametrize("kind", ["streams", "service"])
def test_connections_beyond_the_limit_are_closed(kind):
    async def scenario():
        greeted = []
        async with limited(kind, 60) as port, AsyncExitStack() as stack:
            for _ in range(4):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                stack.callback(writer.close)
                greeted.append(bool(await reader.read(1)))
        return greeted

    assert run_for(scenario()) == [True, True, False, False]


@pytest.mark.parametrize(
    ("kind", "method", "size"),
    [("streams", "/pyraft.Streams/Carry", 1 << 20), ("service", f"/{service.NAME}/ProcessRwOperation", 5 << 20)],
)
def test_oversized_message_gets_status_resource_exhausted(kind, method, size):
    async def scenario():
        async with limited(kind, 60) as port, grpc.aio.insecure_channel(f"127.0.0.1:{port}", DIRECT) as channel:
            call = channel.stream_stream(method)(iter([bytes(size)]), timeout=10)
            with suppress(grpc.aio.AioRpcError):
                async for _ in call:
                    pass
            return await call.code()

    assert run_for(scenario()) == grpc.StatusCode.RESOURCE_EXHAUSTED


P256, P384, P521 = (f"ec -pkeyopt ec_paramgen_curve:P-{bits}" for bits in (256, 384, 521))


@pytest.mark.parametrize(
    ("authority", "key", "refusal"),
    [
        (P256, "ed25519", "the key of this certificate"),
        (P256, P521, "the key of this certificate"),
        ("ed448", P256, "the key of the CA"),
        ("ed25519", P384, ""),
        (P521, "rsa:2048", ""),
    ],
)
def test_certificate_with_a_key_type_that_grpc_does_not_support_is_refused_at_startup(
    tmp_path, authority, key, refusal
):
    new = "openssl req -x509 -nodes -days 2 -newkey"
    signed = "-CA ca.pem -CAkey ca.key -addext subjectAltName=DNS:node-1 -addext basicConstraints=CA:FALSE"
    for command in (
        f"{new} {authority} -keyout ca.key -out ca.pem -subj /CN=ca",
        f"{new} {key} -keyout own.key -out own.pem -subj /CN=node-1 {signed}",
    ):
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    tls = TlsFiles(tmp_path / "own.pem", tmp_path / "own.key", tmp_path / "ca.pem")

    async def connect():
        streams = GrpcStreams(tls)
        server = await streams.listen("127.0.0.1:0", asyncio.Protocol)
        await streams.connect(server.address, asyncio.Protocol)
        await server.close()

    if refusal:
        with pytest.raises(OSError, match=f"own.pem: gRPC cannot use {refusal}"):
            GrpcStreams(tls)
    else:
        run_for(connect())


@pytest.mark.long
def test_grpc_streams_with_a_shared_secret_pass_the_conformance_check_for_authenticated_streams():
    secret = Secret(Secret.generate())
    run_for(check_streams(lambda node: GrpcStreams(secret.for_node(node)), authenticated=True))


def test_grpc_listen_raises_value_error_for_a_shared_secret_without_a_node_identity():
    with pytest.raises(ValueError, match="for_node"):
        run_for(GrpcStreams(Secret(Secret.generate())).listen("127.0.0.1:0", asyncio.Protocol))


def freeze(slot, number, to):
    return Order(Step.FREEZE, slot, number, to.to_bytes(GROUP_BYTES))


@pytest.mark.parametrize(
    ("group", "order", "error"),
    [
        (1, freeze(0, 5, 2), None),
        (1, Order(Step.DROP, 0, 5), None),
        (1, Order(Step.THAW, 0, 6), None),
        (2, Order(Step.PREPARE, 0, 5), None),
        (1, freeze(0, 5, 3), RequestRefusedError),
        (1, freeze(0, 6, 2), RequestRefusedError),
        (1, freeze(1, 5, 2), RequestRefusedError),
        (2, Order(Step.DROP, 0, 5), RequestRefusedError),
        (3, Order(Step.PREPARE, 0, 5), RequestRefusedError),
        (1, freeze(1000, 5, 2), RequestRefusedError),
        (1, freeze(1, 8, 2), NotServedError),
    ],
)
def test_shard_refuses_a_slot_move_command_unless_the_slot_map_lists_a_matching_move(group, order, error):
    found = ClusterMap(version=7, owners=(1, 1), moves={0: Move(5, 2)})
    with pytest.raises(error) if error else nullcontext():
        check_order(found, group, order.encode())


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, True])
def test_client_may_request_a_slot_move_but_may_not_freeze_or_drop_a_slot_itself(tmp_path, has_tls):
    authority = trustme.CA()
    tls, own = (files(tmp_path, name, authority) if has_tls else None for name in ("node-1", "operator"))
    peer, server = (f"127.0.0.1:{port}" for port in free_ports(2))
    options = HostOptions(cluster="s", node=1, founders={1: peer}, client_address=server, tick_seconds=0.02, tls=tls)

    async def scenario():
        async with await Node.open(options, [server], slots=4) as node, Routes([server], 30.0, own) as routes:
            while not (await routes.refresh()).nodes:
                await asyncio.sleep(0.02)
            await routes.change("join 1 1")
            await rest(routes)
            source, number = routes.map.owners[0], routes.map.version
            for order in (freeze(0, number, 3 - source), Order(Step.DROP, 0, number)):
                with pytest.raises(ValueError, match="certificate of a node" if has_tls else "has no move"):
                    await routes.propose(source, order.encode())
            assert node.agent.shards[source].running() & 1
            for report in ("end 0 1 1", "settled 1 1", "node 1 a:1 a:2") if has_tls else ():
                with pytest.raises(ValueError, match="certificate of a node"):
                    await routes.change(report)
            await routes.change(f"move 0 {3 - source}")
            await rest(routes)
            assert node.agent.shards[3 - source].running() & 1

    run(scenario())
