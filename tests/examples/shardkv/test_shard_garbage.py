"""No request to the sharded store leaves cyclic garbage, on a node, in its client or in the gRPC service."""

import grpc
import pytest
from garbage import fails, our_cycles
from test_rpc import Stub
from test_store_on_hosts import KEYS, rest, run, store

from examples.shardkv.client import KeyValueError, ShardClient
from examples.shardkv.rpc import eraftkv_pb2 as pb
from examples.shardkv.rpc.service import serve
from pyraft.host import NotServedError


async def drain(pages):
    async for _ in pages:
        pass


@pytest.mark.long
def test_requests_leave_no_reference_cycles(tmp_path):
    async def scenario():
        async with store(tmp_path, 2) as (nodes, routes):
            await routes.change("join 1 1,2")
            await rest(routes)
            client, key = ShardClient(routes), KEYS[0]
            server, port = await serve(routes, "127.0.0.1:0")
            async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
                stub = Stub(channel)
                requests = {
                    "put": lambda: client.put(key, b"text"),
                    "get": lambda: client.get(key),
                    "scan": lambda: drain(client.pairs()),
                    "new session": lambda: ShardClient(routes).put(key, b"text"),
                    "refused operation": lambda: fails(KeyValueError, client.add(key, 1)),
                    "map": routes.refresh,
                    "refused change": lambda: fails(Exception, routes.change("leave 9")),
                    "gRPC put": lambda: stub.one(pb.PUT, key, b"text"),
                    "gRPC get": lambda: stub.one(pb.GET, key),
                    "gRPC scan": lambda: drain(stub.scan(pb.ScanReq(prefix=b"count"))),
                    "gRPC map": lambda: stub.change(pb.ClusterShardGroupChangeReq(change_type=pb.QUERY)),
                    "gRPC refusal": lambda: fails(grpc.aio.AioRpcError, stub.one(pb.ADD, key, b"1", number=3)),
                    "gRPC refused operation": lambda: fails(grpc.aio.AioRpcError, stub.one(pb.ADD, key, b"1")),
                }
                found = await our_cycles(requests, settle=0.01)
            await server.stop(None)
            await nodes[2].close()
            hasty = client.within(0.1)
            requests = {
                "put without a quorum": lambda: fails(NotServedError, hasty.put(key, b"text")),
                "get without a quorum": lambda: fails(NotServedError, hasty.get(key)),
                "session without a quorum": lambda: fails(NotServedError, ShardClient(routes, 0.1).put(key, b"text")),
            }
            assert found | await our_cycles(requests, settle=0.1, times=1) == {}

    run(scenario())
