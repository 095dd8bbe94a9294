"""shardkv's gRPC service, called by a standard gRPC client."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
import trustme
from test_store_on_hosts import KEYS, newcomer, rest, run, store

from examples.shardkv.client import ShardClient
from examples.shardkv.routes import Routes
from examples.shardkv.rpc import eraftkv_pb2 as pb
from examples.shardkv.rpc.service import NAME, NOTHING_DONE, read_credentials, serve
from examples.shardkv.slots import slot_of
from pyraft.host import NotServedError, SessionExpiredError
from pyraft.processes import free_ports


class Stub:
    """What the compiler of gRPC makes of the service."""

    def __init__(self, channel: Any) -> None:
        self.operate = channel.unary_unary(
            f"/{NAME}/ProcessRwOperation", pb.ClientOperationReq.SerializeToString, pb.ClientOperationResp.FromString
        )
        self.change = channel.unary_unary(
            f"/{NAME}/ProcessClusterShardgroupChange",
            pb.ClusterShardGroupChangeReq.SerializeToString,
            pb.ClusterShardGroupChangeResp.FromString,
        )
        self.members = channel.unary_unary(
            f"/{NAME}/ProcessShardgroupMembersChange",
            pb.ShardGroupMembersChangeReq.SerializeToString,
            pb.ShardGroupMembersChangeResp.FromString,
        )
        self.scan = channel.unary_stream(f"/{NAME}/Scan", pb.ScanReq.SerializeToString, pb.ScanPage.FromString)

    async def one(self, op_type: Any, key: bytes, value: bytes = b"", **token: int) -> pb.KvOpPair:
        """Carry out one operation."""
        pair = pb.KvOpPair(op_type=op_type, key=key, value=value, client_token=pb.ClientToken(**token))
        answer: pb.ClientOperationResp = await self.operate(pb.ClientOperationReq(kvs=[pair]), timeout=30.0)
        return answer.kvs[0]


@asynccontextmanager
async def served(directory: Path) -> AsyncIterator[tuple[Stub, Routes]]:
    async with store(directory, 1) as (_, routes):
        server, port = await serve(routes, "127.0.0.1:0")
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            yield Stub(channel), routes
        await server.stop(None)


@pytest.mark.slow
def test_adding_a_group_on_an_unreachable_node_is_refused(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with served(tmp_path) as (stub, routes):
            client, peer = free_ports(2)
            await routes.change(f"node 9 127.0.0.1:{client} 127.0.0.1:{peer}")
            with pytest.raises(grpc.aio.AioRpcError, match="node 9 does not answer") as caught:
                await stub.change(pb.ClusterShardGroupChangeReq(change_type=pb.ADD_SHARDGROUP, servers=[9]))
            assert caught.value.code() is grpc.StatusCode.FAILED_PRECONDITION
            assert not (await routes.refresh()).groups

    run(scenario())


@pytest.mark.slow
def test_grpc_client_can_add_groups_and_write_read_and_scan_keys(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with served(tmp_path) as (stub, routes):
            for _ in range(2):
                await stub.change(pb.ClusterShardGroupChangeReq(change_type=pb.ADD_SHARDGROUP, servers=[1]))
            await rest(routes)
            assert [(await stub.one(pb.ADD, KEYS[0], b"2")).value for _ in range(2)] == [b"2", b"4"]
            assert (await stub.one(pb.PUT, KEYS[1], b"x")).success
            assert (await stub.one(pb.APPEND, KEYS[1], b"yz")).value == b"3"
            assert (await stub.one(pb.GET, KEYS[1])).value == b"xyz"
            pages = [page async for page in stub.scan(pb.ScanReq(prefix=b"count"))]
            assert {pair.key: pair.value for page in pages for pair in page.kvs} == {KEYS[0]: b"4", KEYS[1]: b"xyz"}
            assert [(await stub.one(pb.DEL, KEYS[1])).success for _ in range(2)] == [True, False]
            assert not (await stub.one(pb.GET, KEYS[1])).success
            found = await stub.change(pb.ClusterShardGroupChangeReq(change_type=pb.QUERY))
            assert [len(group.slots) for group in found.shard_groups] == [24, 24]

    run(scenario())


@pytest.mark.long
def test_write_retried_with_a_client_token_is_applied_once_across_a_slot_move(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with served(tmp_path) as (stub, routes):
            await routes.change("join 1 1")
            await rest(routes)
            session = int((await stub.one(pb.OPEN_SESSION, KEYS[0])).value)
            assert (await stub.one(pb.ADD, KEYS[0], b"1", session=session, number=1)).value == b"1"
            slot = slot_of(KEYS[0])
            to = 3 - routes.map.owners[slot]
            await stub.change(pb.ClusterShardGroupChangeReq(change_type=pb.MOVE_SLOT, slot=slot, shardgroup_id=to))
            await rest(routes)
            assert routes.map.owners[slot] == to
            assert (await stub.one(pb.ADD, KEYS[0], b"1", session=session, number=1)).value == b"1"
            assert (await stub.one(pb.ADD, KEYS[0], b"1", session=session, number=2)).value == b"2"
            assert await failure_of(stub.one(pb.ADD, KEYS[0], b"1", number=3)) == ("INVALID_ARGUMENT", True)
            unknown = pb.ClusterShardGroupChangeReq(change_type=9)
            assert await failure_of(stub.change(unknown)) == ("FAILED_PRECONDITION", True)

    run(scenario())


@pytest.mark.long
def test_refused_requests_get_invalid_argument_or_failed_precondition_status(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with served(tmp_path) as (stub, routes):
            await routes.change("join 1")
            await stub.one(pb.PUT, KEYS[0], b"text")
            with pytest.raises(grpc.aio.AioRpcError, match="NOT_A_NUMBER") as raised:
                await stub.one(pb.ADD, KEYS[0], b"1")
            assert raised.value.code() is grpc.StatusCode.INVALID_ARGUMENT
            with pytest.raises(grpc.aio.AioRpcError, match="group 1 is the last one") as raised:
                await stub.change(
                    pb.ClusterShardGroupChangeReq(change_type=pb.REMOVE_SHARDGROUP, shardgroup_id=1), timeout=30.0
                )
            assert raised.value.code() is grpc.StatusCode.FAILED_PRECONDITION

    run(scenario())


async def failure_of(call):
    """Return the status code of a call that fails, and whether it says that nothing was done."""
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    return raised.value.code().name, NOTHING_DONE in tuple(raised.value.trailing_metadata() or ())


@pytest.mark.long
def test_error_is_marked_nothing_done_only_if_the_request_certainly_had_no_effect(tmp_path, monkeypatch):
    put = pb.KvOpPair(op_type=pb.PUT, key=KEYS[0], value=b"text")
    add = pb.KvOpPair(op_type=pb.ADD, key=KEYS[0], value=b"1")

    async def scenario():
        async with served(tmp_path) as (stub, routes):
            await routes.change("join 1")
            assert await failure_of(stub.operate(pb.ClientOperationReq(kvs=[put, add]))) == ("INVALID_ARGUMENT", False)
            assert await failure_of(stub.operate(pb.ClientOperationReq(kvs=[add]))) == ("INVALID_ARGUMENT", True)
            for error, expected in [
                (NotServedError("no leader", may_still_happen=False), ("UNAVAILABLE", True)),
                (NotServedError("no answer", may_still_happen=True), ("UNKNOWN", False)),
                (SessionExpiredError("forgotten"), ("UNKNOWN", False)),
            ]:

                async def propose(_, error=error):
                    raise error

                with monkeypatch.context() as patch:
                    patch.setattr(routes, "_meta", SimpleNamespace(propose=propose))
                    change = pb.ClusterShardGroupChangeReq(change_type=pb.REMOVE_SHARDGROUP, shardgroup_id=1)
                    assert await failure_of(stub.change(change)) == expected
                    with pytest.raises(NotServedError):
                        await routes.change("join 1")

    run(scenario())


@pytest.mark.long
def test_connection_lost_after_a_write_is_not_marked_nothing_done(tmp_path):
    async def scenario():
        async with store(tmp_path, 1) as (_, routes):
            await routes.change("join 1")
            server, port = await serve(routes, "127.0.0.1:0")

            async def forward(reader, writer, until=None):
                with closing(writer):
                    while (data := await reader.read(1 << 16)) and not (until and until in data):
                        writer.write(data)

            async def relay(reader, writer):
                answers, onward = await asyncio.open_connection("127.0.0.1", port)
                await asyncio.gather(forward(reader, onward), forward(answers, writer, KEYS[0]), return_exceptions=True)

            async with (
                await asyncio.start_server(relay, "127.0.0.1", 0) as between,
                grpc.aio.insecure_channel(f"127.0.0.1:{between.sockets[0].getsockname()[1]}") as channel,
            ):
                assert await failure_of(Stub(channel).one(pb.ADD, KEYS[0], b"1")) == ("UNAVAILABLE", False)
            assert await ShardClient(routes).get(KEYS[0]) == b"1"
            await server.stop(None)

    run(scenario())


def test_second_grpc_server_on_the_same_port_fails_to_start():
    async def scenario():
        async with Routes(["127.0.0.1:1"]) as routes:
            server, port = await serve(routes, "127.0.0.1:0")
            with pytest.raises(RuntimeError):
                await serve(routes, f"127.0.0.1:{port}")
            await server.stop(None)

    run(scenario())


def test_certificate_without_a_private_key_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="needs a certificate and its key"):
        read_credentials(tmp_path / "cert.pem", None)


@pytest.mark.slow
def test_grpc_service_answers_over_tls(tmp_path: Path) -> None:
    async def scenario() -> None:
        authority = trustme.CA()
        issued = authority.issue_cert("localhost")
        certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
        issued.cert_chain_pems[0].write_to_path(certificate)
        issued.private_key_pem.write_to_path(key)
        async with store(tmp_path, 1) as (_, routes):
            server, port = await serve(routes, "127.0.0.1:0", read_credentials(certificate, key))
            trust = grpc.ssl_channel_credentials(authority.cert_pem.bytes())
            async with grpc.aio.secure_channel(f"localhost:{port}", trust) as channel:
                found = await Stub(channel).change(pb.ClusterShardGroupChangeReq(change_type=pb.QUERY), timeout=30.0)
                assert found.config_version == routes.map.version
            await server.stop(None)

    run(scenario())


@pytest.mark.long
def test_renewed_certificate_is_served_only_once_its_key_is_also_replaced(tmp_path: Path) -> None:
    async def ask(port: int, authority: trustme.CA) -> None:
        trust = grpc.ssl_channel_credentials(authority.cert_pem.bytes())
        options = [("grpc.use_local_subchannel_pool", 1)]
        async with grpc.aio.secure_channel(f"localhost:{port}", trust, options) as channel:
            found = await Stub(channel).change(pb.ClusterShardGroupChangeReq(change_type=pb.QUERY), timeout=30.0)
            assert found.config_version > 0

    async def scenario() -> None:
        old, new = trustme.CA(), trustme.CA()
        certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
        first, second = old.issue_cert("localhost"), new.issue_cert("localhost")
        first.cert_chain_pems[0].write_to_path(certificate)
        first.private_key_pem.write_to_path(key)
        async with store(tmp_path, 1) as (_, routes):
            server, port = await serve(routes, "127.0.0.1:0", read_credentials(certificate, key))
            second.cert_chain_pems[0].write_to_path(certificate)
            await ask(port, old)
            second.private_key_pem.write_to_path(key)
            await ask(port, new)
            await server.stop(None)

    run(scenario())


@pytest.mark.slow
def test_mutual_tls_refuses_a_client_without_a_certificate(tmp_path: Path) -> None:
    async def scenario() -> None:
        authority = trustme.CA()
        ours, theirs = (authority.issue_cert("localhost") for _ in range(2))
        certificate, key, trusted = (tmp_path / name for name in ("cert.pem", "key.pem", "ca.pem"))
        ours.cert_chain_pems[0].write_to_path(certificate)
        ours.private_key_pem.write_to_path(key)
        authority.cert_pem.write_to_path(trusted)
        query = pb.ClusterShardGroupChangeReq(change_type=pb.QUERY)
        async with store(tmp_path, 1) as (_, routes):
            server, port = await serve(routes, "127.0.0.1:0", read_credentials(certificate, key, trusted))
            shown = theirs.private_key_pem.bytes(), theirs.cert_chain_pems[0].bytes()
            known = grpc.ssl_channel_credentials(authority.cert_pem.bytes(), *shown)
            async with grpc.aio.secure_channel(f"localhost:{port}", known) as channel:
                assert (await Stub(channel).change(query, timeout=30.0)).config_version == routes.map.version
            unknown = grpc.ssl_channel_credentials(authority.cert_pem.bytes())
            async with grpc.aio.secure_channel(f"localhost:{port}", unknown) as channel:
                with pytest.raises(grpc.aio.AioRpcError):
                    await Stub(channel).change(query, timeout=2.0)
            await server.stop(None)

    run(scenario())


@pytest.mark.slow
def test_intermediate_ca_in_utf_16_files_admits_only_the_clients_it_signed(tmp_path: Path) -> None:
    root = trustme.CA()
    authority = root.create_child_ca()
    certificate, key, trusted = (tmp_path / name for name in ("cert.pem", "key.pem", "ca.pem"))
    ours = authority.issue_cert("localhost")
    for path, pem in (
        (certificate, ours.cert_chain_pems[0]),
        (key, ours.private_key_pem),
        (trusted, authority.cert_pem),
    ):
        path.write_text(pem.bytes().decode(), encoding="utf-16", newline="\r\n")
    with pytest.raises(OSError, match=r"cert\.pem: expected a private key"):
        read_credentials(certificate, certificate)

    async def ask(port: int, signer: trustme.CA) -> int:
        issued = signer.issue_cert("client")
        shown = issued.private_key_pem.bytes(), b"".join(one.bytes() for one in issued.cert_chain_pems)
        trust = grpc.ssl_channel_credentials(authority.cert_pem.bytes(), *shown)
        async with grpc.aio.secure_channel(f"localhost:{port}", trust) as channel:
            found = await Stub(channel).change(pb.ClusterShardGroupChangeReq(change_type=pb.QUERY), timeout=30.0)
            return found.config_version

    async def scenario() -> None:
        async with store(tmp_path, 1) as (_, routes):
            server, port = await serve(routes, "127.0.0.1:0", read_credentials(certificate, key, trusted))
            assert await ask(port, authority) == routes.map.version
            with pytest.raises(grpc.aio.AioRpcError):
                await ask(port, root.create_child_ca())
            await server.stop(None)

    run(scenario())


@pytest.mark.long
def test_grpc_client_can_add_remove_and_replace_group_members(tmp_path: Path) -> None:
    async def change(stub: Stub, change_type: Any, **fields: int) -> list[list[int]]:
        """Return the members of the meta group and of the others, once the change has ended."""
        await stub.members(pb.ShardGroupMembersChangeReq(change_type=change_type, **fields))
        while True:
            found = await stub.change(pb.ClusterShardGroupChangeReq(change_type=pb.QUERY))
            groups = [found.meta_group, *found.shard_groups]
            if not any(group.is_changing for group in groups):
                return [[*group.servers] for group in groups]
            await asyncio.sleep(0.05)

    async def scenario() -> None:
        async with store(tmp_path, 1) as (nodes, routes), newcomer(tmp_path, nodes, routes):
            server, port = await serve(routes, "127.0.0.1:0")
            async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
                stub = Stub(channel)
                await routes.change("join 1")
                await rest(routes)
                await stub.one(pb.PUT, KEYS[0], b"x")
                fresh = routes.map.version
                for fields, reason in (
                    ({"server": 4, "config_version": fresh - 1}, "look at it again"),
                    ({"server": 9}, "node 9 is not known"),
                    ({"server": 1}, "already a member"),
                ):
                    with pytest.raises(grpc.aio.AioRpcError, match=reason) as raised:
                        await change(stub, pb.ADD_SERVER, shardgroup_id=1, **fields)
                    assert raised.value.code() is grpc.StatusCode.FAILED_PRECONDITION
                    assert NOTHING_DONE in [*raised.value.trailing_metadata()]
                assert await change(stub, pb.ADD_SERVER, shardgroup_id=1, server=4, config_version=fresh) == [
                    [1],
                    [1, 4],
                ]
                assert await change(stub, pb.REMOVE_SERVER, shardgroup_id=1, server=1) == [[1], [4]]
                assert await change(stub, pb.REPLACE_SERVER, server=1, new_server=4) == [[4], [4]]
                assert (await stub.one(pb.GET, KEYS[0])).value == b"x"
            await server.stop(None)

    run(scenario())
