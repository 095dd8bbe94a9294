"""A host that counts requests or keeps keys, and loads itself when asked to; as `benchmarks/peers/load` does for Go.

Imports nothing of `benchmarks`: the modules that it runs may be those of another checkout.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from aiohttp import web
from msgspec import msgpack

from pyraft.host import Group, Host, HostOptions, Request, new_event_loop

if TYPE_CHECKING:
    from benchmarks.versus.nodes import key_loads
else:
    import key_loads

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


class Keys:
    """A dictionary, whose requests are a key, `=` and a value."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.snapshots = 0

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """See StateMachine."""
        for request in requests:
            key, _, value = request.data.partition(b"=")
            self.values[key] = value
        return [b""] * len(requests)

    def capture(self) -> Callable[[], bytes]:
        """See StateMachine."""
        self.snapshots += 1
        values = self.values.copy()
        return lambda: msgpack.encode(values)

    def install(self, data: bytes) -> None:
        """See StateMachine."""
        self.values = msgpack.decode(data)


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
    """Answer the benchmark until the host fails. POST /snapshots makes a snapshot, and GET /snapshots counts them."""
    founders = dict(enumerate(options.peers.split(","), 1))
    host = await Host.open(HostOptions(cluster="versus", node=options.id, founders=founders, data_dir=options.data_dir))
    counter, keys = Counter(), Keys()
    group = await host.open_group("versus", keys if options.keep_keys else counter)

    def put(key: bytes, value: bytes) -> Awaitable[bytes]:
        return group.propose(key + b"=" + value)

    async def leader(_: web.Request) -> web.Response:
        return web.json_response(group.leader)

    async def figures(_: web.Request) -> web.Response:
        return web.json_response(host.figures())

    async def load(request: web.Request) -> web.Response:
        job = await request.json()
        if job["kind"] == "fill":
            return web.json_response(await key_loads.fill(put, job))
        if job["kind"] == "fixed_rate":
            return web.json_response(await key_loads.fixed_rate(put, keys.values.get, job))
        return web.json_response(await run(group, counter, job))

    async def snapshots(request: web.Request) -> web.Response:
        if request.method == "POST":
            await group.snapshot()
        return web.json_response(keys.snapshots)

    application = web.Application()
    application.add_routes([web.get("/leader", leader), web.get("/figures", figures), web.post("/load", load)])
    application.router.add_route("*", "/snapshots", snapshots)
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
    parser.add_argument("--keep-keys", action="store_true", help="keep keys instead of counting requests")
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(serve(parser.parse_args()))


if __name__ == "__main__":
    main()
