"""One shardkv node with two shard groups, for users of eraft.

Outside a checkout, import the store from `pyraft.examples.shardkv`.

    python -m examples.other_libraries.eraft

- `ERaftMetaServer` and `ERaftKvServer` are one `Node`. `Slot` is `SlotStatus`, and `config_version` is
  `ClusterMap.version`.
- Join, Leave, Move and Query are `ctl join`, `leave`, `move` and `status`. `ShardGroupMembersChangeReq` is
  `ctl members`, or `ctl replace` for all groups.
- PUT, GET, DEL and SCAN are `ShardClient.put`, `get`, `delete` and `scan`. The gRPC service `EraftKv` is in
  examples/shardkv/rpc/eraftkv.proto.
- `kv_db_path`, `log_db_path` and `tick_interval` are `serve --state-dir`, `--data-dir` and `--tick-seconds`.
  `--state rocksdb` keeps the keys in RocksDB.
- `RaftServer` is `RawNode`, `RaftNetworkInterface` is `Streams`, and `LogStoreInterface` is `LogStore`.
"""

import asyncio
from contextlib import AsyncExitStack

from examples.shardkv.client import ShardClient
from examples.shardkv.node import Node
from examples.shardkv.routes import Routes
from pyraft.host import HostOptions
from pyraft.processes import free_ports


async def create_groups(routes: Routes) -> None:
    # Wait until the node has registered its address in the cluster map.
    while not (await routes.refresh()).nodes:
        await asyncio.sleep(0.05)
    # Add two groups, each with only node 1. The store moves slots to them.
    await routes.change("join 1 1")


async def use_store(client: ShardClient) -> None:
    await client.put(b"colour", b"green")
    print("get:", await client.get(b"colour"))
    print("add:", await client.add(b"visits", 1))
    async for key, value in client.pairs(prefix=b"col"):  # SCAN, page by page
        print("scan:", key, value)


async def main() -> None:
    node_port, client_port = free_ports(2)
    servers = [f"127.0.0.1:{client_port}"]  # the initial members' client addresses
    options = HostOptions(
        cluster="shop",
        node=1,
        data_dir=None,
        founders={1: f"127.0.0.1:{node_port}"},
        client_address=servers[0],
    )
    async with AsyncExitStack() as stack:
        node = await Node.open(options, servers)
        stack.push_async_callback(node.close)
        routes = Routes(servers, seconds=30)
        stack.push_async_callback(routes.close)
        await create_groups(routes)
        await use_store(ShardClient(routes))


if __name__ == "__main__":
    asyncio.run(main())
