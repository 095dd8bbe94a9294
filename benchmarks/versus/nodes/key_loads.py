"""The loads on a node that keeps keys, from within its process; as `benchmarks/peers/load/keys.go` has them for Go."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

_STRIDE: Final = 7919
"""Scatters consecutive writes over the keys. It is a prime, so each key has its turn."""
_THOUSANDTHS: Final = {"p50": 500, "p99": 990, "p99.9": 999}

Put = Callable[[bytes, bytes], Awaitable[object]]
Get = Callable[[bytes], bytes | None]


def _key(number: int, job: dict[str, Any]) -> bytes:
    return b"many-%d" % (number * _STRIDE % job["keys"])


def _value(number: int, job: dict[str, Any]) -> bytes:
    return b"%0*d" % (job["value_bytes"], number)


async def fill(put: Put, job: dict[str, Any]) -> dict[str, object]:
    """Write each of the job's keys once."""
    numbers = iter(range(job["keys"]))

    async def write() -> None:
        for number in numbers:
            await put(_key(number, job), _value(0, job))

    await asyncio.gather(*(write() for _ in range(job["clients"])))
    return {"requests": job["keys"]}


async def fixed_rate(put: Put, get: Get, job: dict[str, Any]) -> dict[str, object]:
    """Begin each write when it is due, whether or not the earlier ones are answered, and time it from then."""
    warm = int(job["warm_up_seconds"] * job["rate"])
    times = [0.0] * (warm + max(1, int(job["seconds"] * job["rate"])))

    async def write(number: int, due: float) -> None:
        await put(_key(number, job), _value(number, job))
        times[number] = time.perf_counter() - due

    start = time.perf_counter()
    async with asyncio.TaskGroup() as writes:
        for number in range(len(times)):
            due = start + number / job["rate"]
            while time.perf_counter() < due:
                await asyncio.sleep(0.001)  # uvloop rounds a shorter time to 0, and would spin
            writes.create_task(write(number, due))
    if get(_key(len(times) - 1, job)) != _value(len(times) - 1, job):
        return {"error": "a write was answered, and not applied"}
    timed = sorted(times[warm:])
    percentiles = {name: 1000 * timed[(len(timed) - 1) * at // 1000] for name, at in _THOUSANDTHS.items()}
    return {"requests": len(times), **percentiles}
