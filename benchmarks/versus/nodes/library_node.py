"""A host that counts requests, and proposes them itself when it is asked to; as `benchmarks/peers/load` does for Go.

Imports nothing of `benchmarks`: the modules that it runs may be those of another checkout.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from aiohttp import web

from pyraft.host import Group, Host, HostOptions, Request, new_event_loop

BATCH = 256
"""Requests in one call of `propose_all`."""


class Counter:
    """Replies with the number of requests so far."""

    def __init__(self) -> None:
        self.applied = 0

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """See StateMachine."""
        first, self.applied = self.applied + 1, self.applied + len(requests)
        return [count.to_bytes(8) for count in range(first, self.applied + 1)]

    def capture(self) -> Callable[[], bytes]:
        """See StateMachine."""
        state = self.applied.to_bytes(8)
        return lambda: state

    def install(self, data: bytes) -> None:
        """See StateMachine."""
        self.applied = int.from_bytes(data)


async def run(group: Group, counter: Counter, job: dict[str, Any]) -> dict[str, object]:
    """Keep `clients` requests waiting, and count the answers."""
    value, before, answered, is_over = bytes(job["value_bytes"]), counter.applied, 0, False

    async def one_by_one() -> None:
        nonlocal answered
        while not is_over:
            await group.propose(value)
            answered += 1

    async def in_batches() -> None:
        nonlocal answered
        while not is_over:
            await group.propose_all([value] * BATCH)
            answered += BATCH

    call, count = (
        (in_batches, job["clients"] // BATCH) if job["kind"] == "propose_all" else (one_by_one, job["clients"])
    )
    clients = asyncio.gather(*(call() for _ in range(count)))
    await asyncio.sleep(job["warm_up_seconds"])
    warm, start = answered, time.perf_counter()
    await asyncio.sleep(job["seconds"])
    rate = (answered - warm) / (time.perf_counter() - start)
    is_over = True
    await clients
    if counter.applied - before != answered:
        return {"error": f"{answered} requests were answered, and {counter.applied - before} applied"}
    return {"a_second": rate, "requests": answered}


async def serve(options: argparse.Namespace) -> None:
    """Answer GET /leader, GET /figures and POST /load until the host fails."""
    founders = dict(enumerate(options.peers.split(","), 1))
    host = await Host.open(HostOptions(cluster="versus", node=options.id, founders=founders, data_dir=options.data_dir))
    counter = Counter()
    group = await host.open_group("counter", counter)

    async def leader(_: web.Request) -> web.Response:
        return web.json_response(group.leader)

    async def figures(_: web.Request) -> web.Response:
        return web.json_response(host.figures())

    async def load(request: web.Request) -> web.Response:
        return web.json_response(await run(group, counter, await request.json()))

    application = web.Application()
    application.add_routes([web.get("/leader", leader), web.get("/figures", figures), web.post("/load", load)])
    runner = web.AppRunner(application)
    await runner.setup()
    address, _, port = options.control.rpartition(":")
    await web.TCPSite(runner, address, int(port)).start()
    raise await host.failure


def main() -> None:
    """Run a node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--id", type=int, required=True)
    parser.add_argument("--peers", required=True, help="the addresses of all nodes, by id, with commas")
    parser.add_argument("--control", required=True, help="where to listen for the benchmark")
    parser.add_argument("--data-dir", type=Path, required=True)
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(serve(parser.parse_args()))


if __name__ == "__main__":
    main()
