"""A shardkv node's ports: gRPC authentication and limits, and the authorization of slot move steps."""

import asyncio
from contextlib import asynccontextmanager, suppress

import grpc
import pytest
import trustme
from certificates import files
from test_rpc import Stub

from examples.shardkv import ctl, open_ports, serve, settings
from examples.shardkv.routes import Routes
from examples.shardkv.rpc import eraftkv_pb2 as pb
from pyraft.admin import AdminClient, RefusedError
from pyraft.processes import free_ports

QUERY = pb.ClusterShardGroupChangeReq(change_type=pb.QUERY)
DIRECT = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]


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
def test_tls_node_requires_certificates_on_its_grpc_port_with_the_grpc_tls_flag_and_none_with_insecure(
    tmp_path, capsys, monkeypatch, is_secured
):
    monkeypatch.setattr(serve, "tune_garbage_collector", lambda: None)
    authority = trustme.CA()
    node, own = files(tmp_path, "node-1", authority), files(tmp_path, "operator", authority)
    foreign = files(tmp_path, "stranger", trustme.CA(), authority)
    known, other = (grpc.ssl_channel_credentials(*reversed(one.pem())) for one in (own, foreign))

    async def scenario():
        async with served(tmp_path / "1", node, "--grpc-tls" if is_secured else "--insecure") as (clients, port):
            assert await is_served(port) != is_secured
            assert await is_served(port, known) == is_secured
            assert not await is_served(port, other)
            assert not await is_served(port, grpc.ssl_channel_credentials(own.pem()[2]))
            assert await ctl.run(["--servers", clients, *flags(own), "status"]) == 0
            return port

    port = run_for(scenario())
    assert (f"open: node 1 asks for no certificate at its gRPC port {port}" in capsys.readouterr().out) != is_secured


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
def test_insecure_lists_the_unauthenticated_ports_of_the_serve_flags(given, has_tls, found):
    assert open_ports.check(serve._parser().parse_args(["--id=1", "--insecure", *given.split()]), has_tls) == found


@pytest.mark.parametrize(
    ("given", "has_tls", "way_out"),
    [
        ("--grpc 0.0.0.0:1", False, "--tls-key and --grpc-tls"),
        ("--grpc 127.0.0.1:1", True, "Add --grpc-tls"),
        ("--grpc unix:socket", True, "Add --grpc-tls"),
        ("--grpc [::]:1 --grpc-cert c --grpc-key k", False, "Add --grpc-ca"),
        ("--http :1", True, "Open --http at 127.0.0.1"),
    ],
)
def test_grpc_or_http_port_that_admits_anyone_is_refused(given, has_tls, way_out):
    with pytest.raises(ValueError, match=f"{way_out}.*add --insecure"):
        open_ports.check(serve._parser().parse_args(["--id=1", *given.split()]), has_tls)


@pytest.mark.slow
@pytest.mark.parametrize("port", ["node", "admin"])
def test_ports_that_the_library_refuses_name_the_flags_of_serve(tmp_path, caplog, port):
    peer, clients = (f"127.0.0.1:{port}" for port in free_ports(2))
    words = [f"--cluster=1={peer}", "--admin=0.0.0.0:0"] if port == "admin" else ["--cluster=1=192.0.2.1:9301"]
    given = serve._parser().parse_args(["--id=1", f"--data-dir={tmp_path}", f"--listen={clients}", *words])
    assert run_for(serve._run_until_signal(serve._run(*settings.read(given), given), 1)) == 1
    assert f"the {port} port" in caplog.text
    assert open_ports.HOW_TO_PROTECT in caplog.text


@pytest.mark.slow
def test_admin_port_refuses_backups_and_names_the_stores_own_command(tmp_path, monkeypatch):
    monkeypatch.setattr(serve, "tune_garbage_collector", lambda: None)
    authority, (admin,) = trustme.CA(), free_ports(1)
    node, operator = files(tmp_path, "node-1", authority), files(tmp_path, "admin", authority)

    async def scenario():
        async with (
            served(tmp_path / "1", node, "--grpc-tls", f"--admin=127.0.0.1:{admin}"),
            AdminClient(f"127.0.0.1:{admin}", tls=operator) as client,
        ):
            with pytest.raises(RefusedError, match="use `shardkv backup`"):
                await client.backup_all(tmp_path / "set")

    run_for(scenario())
