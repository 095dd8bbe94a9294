"""`shardkv serve`: run one node."""

from __future__ import annotations

import asyncio
import logging
import signal
from argparse import ArgumentParser, Namespace
from contextlib import AsyncExitStack
from importlib import import_module
from pathlib import Path
from typing import Final

from pyraft.host import DataDirectoryError, HostOptions, LogError, new_event_loop
from pyraft.user_input import argument, escape_record, typed_list, typed_members, typed_path, typed_text

from . import certificates
from .node import MAX_CONNECTIONS, Node
from .routes import Routes

CLUSTER = "1=127.0.0.1:9301,2=127.0.0.1:9302,3=127.0.0.1:9303"
SERVERS = "127.0.0.1:8301,127.0.0.1:8302,127.0.0.1:8303"

_GRACE_SECONDS: Final = 1.0


def main(arguments: list[str]) -> int:
    """Run a node until a signal comes or something fails; return the status to exit with."""
    parser = ArgumentParser(prog="shardkv serve", description=__doc__)
    add = parser.add_argument
    add("--id", type=int, required=True, help="this node's, for ever")
    add(
        "--cluster",
        type=argument(typed_members),
        default=CLUSTER,
        help="ID=HOST:PORT of the founders, who carry the meta group (%(default)s)",
    )
    add("--servers", type=typed_list, default=SERVERS, help="HOST:PORT where the founders serve clients (%(default)s)")
    add("--listen", type=typed_text, help="HOST:PORT for clients of this node (127.0.0.1:8301 for node 1, and so on)")
    add(
        "--advertise",
        type=typed_text,
        default="",
        help="HOST:PORT for the other nodes, if this one is no founder and joins",
    )
    add(
        "--http",
        type=typed_text,
        default="",
        metavar="HOST:PORT",
        help="show the map of slots there, and figures for Prometheus",
    )
    add(
        "--grpc",
        type=typed_text,
        default="",
        metavar="HOST:PORT",
        help="serve gRPC there too (rpc/eraftkv.proto; needs grpcio)",
    )
    add("--connections", type=int, default=MAX_CONNECTIONS, help="the most that clients may have; each needs a file")
    add("--grpc-cert", type=argument(typed_path), metavar="FILE", help="with --grpc-key: serve it over TLS")
    add("--grpc-key", type=argument(typed_path), metavar="FILE")
    add(
        "--grpc-ca",
        type=argument(typed_path),
        metavar="FILE",
        help="take only clients with a certificate of this authority",
    )
    add("--data-dir", type=argument(typed_path), help="(shardkv-1 for node 1, and so on)")
    certificates.add_arguments(parser)
    given = parser.parse_args(arguments)
    for address, module in ((given.grpc, ".rpc.service"), (given.http, ".page")):
        if address:
            import_module(module, __package__)  # a missing extra is reported before the node starts
    handler = logging.StreamHandler()
    handler.addFilter(escape_record)
    logging.basicConfig(handlers=[handler], level=logging.INFO, format="%(asctime)s %(message)s")
    try:
        founders = given.cluster
        options = HostOptions(
            cluster="shardkv",
            node=given.id,
            founders=founders if given.id in founders else {},
            join=() if given.id in founders else tuple(founders.values()),
            advertise=given.advertise,
            data_dir=given.data_dir or Path(f"shardkv-{given.id}"),
            client_address=given.listen or f"127.0.0.1:{8300 + given.id}",
            tls=certificates.read(given),
        )
    except ValueError as error:
        parser.error(str(error))
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(_run_until_signal(options, given))


async def _run(options: HostOptions, given: Namespace) -> None:
    """Run a node until something fails, and raise that."""
    servers = given.servers
    async with await Node.open(options, servers, connections=given.connections) as node, AsyncExitStack() as stack:
        if given.grpc:
            from .rpc.service import read_credentials, serve

            credentials = read_credentials(given.grpc_cert, given.grpc_key, given.grpc_ca)
            routes = await stack.enter_async_context(Routes(servers, tls=options.tls))
            for known in (node.meta.map, node.agent.map):  # keys are served although the meta group may have no quorum
                routes.learn(known)
            server, _ = await serve(routes, given.grpc, credentials)
            stack.push_async_callback(server.stop, _GRACE_SECONDS)
        if given.http:
            from . import page

            stack.push_async_callback((await page.serve(node, given.http)).cleanup)
        raise await node.host.failure


async def _run_until_signal(options: HostOptions, given: Namespace) -> int:
    loop = asyncio.get_running_loop()
    task = asyncio.create_task(_run(options, given))
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, task.cancel)
    try:
        await task
    except asyncio.CancelledError:
        return 0
    except (OSError, ValueError, RuntimeError, ImportError, DataDirectoryError, LogError) as error:
        logging.error("node %d stops: %s", options.node, error)
    return 1
