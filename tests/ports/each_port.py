"""Each port of each program, open in this process, with a known caller connected to it."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass

import aiohttp
import pytest
import trustme
from certificates import files
from real_hosts import Cluster, free_addresses
from waiting import until

from examples.raftexample.server.node import Node as StoreNode
from examples.raftexample.settings import parse
from examples.shardkv import page
from examples.shardkv.node import Node as ShardNode
from examples.shardkv.routes import Routes
from pyraft.admin import serve_admin
from pyraft.host import Client, ClientLimits, GroupOptions, HostOptions, serve_clients
from pyraft.util.secret_files import write_secret

TOKEN = "0123456789abcdef"


@dataclass
class Port:
    number: int
    call: Callable[[], Awaitable[object]]
    """Has the known caller use its connection; raises if that fails."""
    url: str = ""
    """Of a port for HTTP: what a known caller may get."""

    def sockets(self):
        """The sockets of this process that have the port's number, by the other side's port; 0: the listening one."""
        found = set()
        for fd in map(int, os.listdir("/dev/fd")):
            with suppress(OSError):
                end = socket.socket(fileno=fd)
                try:
                    if end.family in (socket.AF_INET, socket.AF_INET6) and end.getsockname()[1] == self.number:
                        is_listening = end.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
                        found.add(0 if is_listening else end.getpeername()[1])
                finally:
                    end.detach()
        return found


def number_of(address):
    return int(address.rpartition(":")[2])


def trusting():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


async def hosts(stack, folder, authority, size=1):
    cluster = Cluster(folder, size)
    stack.push_async_callback(cluster.close)
    for id in cluster.founders:
        await cluster.start(id, "main", tls=authority and files(folder, f"node-{id}", authority))
    await cluster.leader()
    return cluster


async def over_http(stack, url):
    session = aiohttp.ClientSession(headers={"Authorization": f"Bearer {TOKEN}"}, raise_for_status=True)
    await stack.enter_async_context(session)

    async def call():
        async with session.get(url, ssl=False) as response:
            await response.read()

    return Port(number_of(url.split("/")[2]), call, url)


async def node_port(stack, folder, authority, has_tokens):
    cluster = await hosts(stack, folder, authority, 2)
    await until(lambda: 2 in cluster.hosts[1].reachable() and 1 in cluster.hosts[2].reachable())
    return Port(number_of(cluster.hosts[1].address), lambda: cluster.group(2).propose(b"x"))


async def client_port(stack, folder, authority, has_tokens):
    cluster = await hosts(stack, folder, authority)
    server = await serve_clients(cluster.group(1), "127.0.0.1:0", tls=cluster.hosts[1].options.tls)
    await stack.enter_async_context(server)
    client = Client([server.address], tls=authority and files(folder, "worker", authority))
    await stack.enter_async_context(client)
    return Port(number_of(server.address), lambda: client.propose(b"x"))


async def admin_port(stack, folder, authority, has_tokens):
    host = (await hosts(stack, folder, authority)).hosts[1]
    tokens = folder / "tokens" if has_tokens else None
    server = await stack.enter_async_context(
        await serve_admin(host, "127.0.0.1:0", tokens=tokens, tls=host.options.tls)
    )
    return await over_http(stack, f"{server.url}/-/status")


async def raftexample_port(stack, folder, authority, has_tokens):
    arguments = ["--cluster=http://127.0.0.1:0", "--port=0", f"--data-dir={folder}/d", "--tick-ms=10"]
    arguments += ["--max-clients=128", *([f"--tokens-file={folder}/tokens"] if has_tokens else [])]
    if authority:
        tls = files(folder, "node-1", authority)
        arguments += [f"--cert-file={tls.certificate}", f"--key-file={tls.key}"]
    node = StoreNode(parse(arguments))
    await node.start()
    stack.push_async_callback(node.stop)
    await until(lambda: node.group.leader == 1)
    url = f"{'https' if authority else 'http'}://127.0.0.1:{node.client_port}/key"
    async with aiohttp.ClientSession(headers={"Authorization": f"Bearer {TOKEN}"}, raise_for_status=True) as session:
        await session.put(url, data=b"x", ssl=False)
    port = await over_http(stack, url)
    await until(lambda: port.sockets() == {0})
    return port


async def shard_node(stack, folder):
    peer, server = free_addresses(2)
    options = HostOptions(
        cluster="shards", node=1, founders={1: peer}, data_dir=folder / "1", tick_seconds=0.02, client_address=server
    )
    return await stack.enter_async_context(await ShardNode.open(options, [server], GroupOptions(), slots=8))


async def shardkv_page(stack, folder, authority, has_tokens):
    node = await shard_node(stack, folder)
    (address,) = free_addresses(1)
    stack.push_async_callback((await page.serve(node, address)).cleanup)
    return await over_http(stack, f"http://{address}/map")


async def shardkv_grpc(stack, folder, authority, has_tokens):
    grpc = pytest.importorskip("grpc")
    from examples.shardkv.rpc import guards, service

    node = await shard_node(stack, folder)
    routes = await stack.enter_async_context(Routes([node.server.address], 30.0))
    credentials = authority and guards.node_credentials(files(folder, "localhost", authority))
    server, number = await service.serve(routes, "127.0.0.1:0", credentials, ClientLimits(connections=128))
    stack.push_async_callback(server.stop, None)
    if authority:
        certificate, key, trusted = files(folder, "worker", authority).pem()
        shown = grpc.ssl_channel_credentials(trusted, key, certificate)
        channel = grpc.aio.secure_channel(
            f"127.0.0.1:{number}", shown, [("grpc.ssl_target_name_override", "localhost")]
        )
    else:
        channel = grpc.aio.insecure_channel(f"127.0.0.1:{number}")
    await stack.enter_async_context(channel)
    query = service.pb.ClusterShardGroupChangeReq(change_type=service.pb.QUERY).SerializeToString()
    return Port(number, lambda: channel.unary_unary(f"/{service.NAME}/ProcessClusterShardgroupChange")(query))


OPENERS = {
    "node": node_port,
    "client": client_port,
    "admin": admin_port,
    "raftexample": raftexample_port,
    "shardkv page": shardkv_page,
    "shardkv gRPC": shardkv_grpc,
}


@asynccontextmanager
async def opened(name, folder, *, has_tokens=True):
    """`name`: one of OPENERS, perhaps with `, TLS` after it."""
    kind, _, tls = name.partition(", ")
    write_secret(folder / "tokens", f"me admin {TOKEN}\n".encode())
    async with AsyncExitStack() as stack:
        port = await OPENERS[kind](stack, folder, trustme.CA() if tls else None, has_tokens)
        await port.call()
        yield port
