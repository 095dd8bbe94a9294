"""The node of `examples/own_loop` as it is shipped, with callers in its own process in place of its HTTP API.

Imports nothing of `benchmarks`: the modules that it runs may be those of another checkout.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from collections.abc import Iterable
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import patch

from aiohttp import web

from examples.own_loop.node import Node
from examples.own_loop.startup import running_node
from examples.own_loop.store import Command, Result, Store
from pyraft.host import new_event_loop


class Counter(Store):
    """Only counts commands, as the nodes in Go do: it keeps neither keys nor request ids."""

    applied = 0

    def apply(self, commands: Iterable[Command]) -> list[Result]:
        """See Store."""
        results: list[Result] = [None for _ in commands]
        Counter.applied += len(results)
        return results


async def run(node: Node, job: dict[str, Any]) -> dict[str, object]:
    """Keep `clients` writes waiting, each client to a key of its own, and count the answers."""
    numbers = count(time.time_ns())
    keys = [b"key %d" % client for client in range(job["clients"])]
    value = next(numbers).to_bytes(job["value_bytes"])
    before, answered = Counter.applied, 0
    is_over = False

    async def write(key: bytes) -> None:
        nonlocal answered
        while not is_over:
            await node.put(key, value, next(numbers).to_bytes(8))
            answered += 1

    clients = asyncio.gather(*map(write, keys))
    await asyncio.sleep(job["warm_up_seconds"])
    warm, start = answered, time.perf_counter()
    await asyncio.sleep(job["seconds"])
    rate = (answered - warm) / (time.perf_counter() - start)
    is_over = True
    await clients
    if isinstance(node.store, Counter):
        if Counter.applied - before != answered:
            return {"error": f"{answered} requests were answered, and {Counter.applied - before} applied"}
    elif any(node.store.values.get(key) != value for key in keys):
        return {"error": "a write was answered, and not applied"}
    return {"a_second": rate, "requests": answered}


async def serve(options: argparse.Namespace) -> None:
    """Answer GET /leader and POST /load until the node fails."""

    async def leader(_: web.Request) -> web.Response:
        return web.json_response(node.raft.basic_status().soft_state.leader)

    async def load(request: web.Request) -> web.Response:
        return web.json_response(await run(node, await request.json()))

    cluster = dict(enumerate(options.peers.split(","), 1))
    async with running_node(options.id, cluster, options.data_dir) as node:
        application = web.Application()
        application.add_routes([web.get("/leader", leader), web.post("/load", load)])
        runner = web.AppRunner(application)
        await runner.setup()
        address, _, port = options.control.rpartition(":")
        await web.TCPSite(runner, address, int(port)).start()
        await node.removed.wait()


def main() -> None:
    """Run a node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--id", type=int, required=True)
    parser.add_argument("--peers", required=True, help="the addresses of all nodes, by id, with commas")
    parser.add_argument("--control", required=True, help="where to listen for the benchmark")
    parser.add_argument("--data-dir", type=Path, required=True)
    parser.add_argument("--only-count", action="store_true", help="replace the example's store with a counter")
    options = parser.parse_args()
    if options.only_count:
        patch("examples.own_loop.node.Store", Counter).start()
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(serve(options))


if __name__ == "__main__":
    main()
