"""`caller.py CLIENT HOST:PORT JOB`: put a job on a store through a Python client, `Cluster` or `aetcd`.

Both run on asyncio's own loop, and all callers share one client. Each caller has its own key or lock. Our `items`
returns a dictionary, whereas aetcd makes no object for a key that is only counted. Imports nothing of `benchmarks`: the
modules that it runs may be those of another checkout.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sized
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from importlib import import_module
from typing import Any, Final, NamedTuple

_TTL: Final = 10
_RENEWAL_SECONDS: Final = _TTL / 3
_PATIENCE_SECONDS: Final = 60


class Calls(NamedTuple):
    """What both clients do. `get` returns an object with a `value`."""

    get: Callable[[bytes], Awaitable[Any]]
    put: Callable[[bytes, bytes], Awaitable[object]]
    items: Callable[[bytes], Awaitable[Sized]]
    lock: Callable[[bytes], AbstractAsyncContextManager[object]]
    hold_lease: Callable[[Callable[[], None]], Awaitable[None]]
    """Takes a lease, reports that by the function, and keeps it renewed. It returns if the lease is lost."""


@asynccontextmanager
async def _cluster(address: str) -> AsyncIterator[Calls]:
    async def items(prefix: bytes) -> dict[bytes, bytes]:
        values: dict[bytes, bytes] = (await store.items(prefix))[1]
        return values

    async def hold_lease(on_granted: Callable[[], None]) -> None:
        async with store.lease(_TTL) as lease:
            on_granted()
            await lease.wait_until_lost()

    async with import_module("pyraft.examples.raftexample.cluster").Cluster([address], _PATIENCE_SECONDS) as store:
        yield Calls(store.get, store.put, items, lambda key: store.lock(key, ttl=_TTL), hold_lease)


@asynccontextmanager
async def _aetcd(address: str) -> AsyncIterator[Calls]:
    async def hold_lease(on_granted: Callable[[], None]) -> None:
        lease = await store.lease(_TTL)
        on_granted()
        await asyncio.sleep(_RENEWAL_SECONDS)
        while (await lease.refresh()).TTL == _TTL:
            await asyncio.sleep(_RENEWAL_SECONDS)

    host, _, port = address.rpartition(":")
    async with import_module("aetcd").Client(host, int(port)) as store:
        yield Calls(store.get, store.put, store.get_prefix, lambda key: store.lock(key, ttl=_TTL), hold_lease)


async def _repeat(calls: Calls, job: dict[str, Any]) -> dict[str, object]:
    """Let each caller repeat its call, and return this process's microseconds for one."""
    value, keys = bytes(job["value_bytes"]), [b"own-%d" % number for number in range(job["clients"])]

    async def get(key: bytes) -> None:
        assert (await calls.get(key)).value == value

    async def put(key: bytes) -> None:
        await calls.put(key, value)

    async def items(_: bytes) -> None:
        assert len(await calls.items(b"many-")) == job["keys"]

    async def lock(key: bytes) -> None:
        async with calls.lock(b"lock-" + key):
            pass

    async def repeat(key: bytes, end: float) -> int:
        count = 0
        while not count or time.monotonic() < end:
            await call(key)
            count += 1
        return count

    call = {"call_get": get, "call_put": put, "call_items": items, "call_lock": lock}[job["kind"]]
    await asyncio.gather(*map(put, keys))
    warm = await repeat(keys[0], time.monotonic() + job["warm_up_seconds"])
    began, end = time.process_time(), time.monotonic() + job["seconds"]
    count = sum(await asyncio.gather(*(repeat(key, end) for key in keys)))
    return {job["kind"]: 1e6 * (time.process_time() - began) / count, "requests": warm + count}


async def _fleet(calls: Calls, job: dict[str, Any]) -> dict[str, object]:
    """Hold leases that begin at even distances, and return the nodes' microseconds for each renewal that was due."""

    def used() -> float:
        return sum(time.clock_gettime(-8 * pid - 6) for pid in job["nodes"])  # See clock_getcpuclockid(3).

    async def hold(number: int) -> None:
        await asyncio.sleep(number * _RENEWAL_SECONDS / job["leases"])
        await calls.hold_lease(granted.release)

    granted = asyncio.Semaphore(0)
    holders = [asyncio.create_task(hold(number)) for number in range(job["leases"])]
    async with asyncio.timeout(_PATIENCE_SECONDS):
        for _ in holders:
            await granted.acquire()
    await asyncio.sleep(job["warm_up_seconds"])
    before, began = used(), time.monotonic()
    await asyncio.sleep(_RENEWAL_SECONDS)
    seconds, due = used() - before, job["leases"] * (time.monotonic() - began) / _RENEWAL_SECONDS
    assert not any(holder.done() for holder in holders), "a lease was lost"
    return {"microseconds": 1e6 * seconds / due, "requests": round(due)}


async def _main(client: str, address: str, job: dict[str, Any]) -> None:
    async with {"Cluster": _cluster, "aetcd": _aetcd}[client](address) as calls:
        print(json.dumps(await (_fleet if job["kind"] == "fleet" else _repeat)(calls, job)), flush=True)
        os._exit(0)  # The leases stay, because etcd times out if a fleet revokes them at once.


if __name__ == "__main__":
    asyncio.run(_main(sys.argv[1], sys.argv[2], json.loads(sys.argv[3])))
