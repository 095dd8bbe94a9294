"""A host of one node in this process, and the yardstick for what is built on it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from benchmarks.wide.use import VALUE, Baseline, Stopwatch, expect, new_folder
from pyraft.host import Host, HostOptions, Request


class Values:
    """A state machine that keeps every request."""

    def __init__(self) -> None:
        self.values: list[bytes] = []

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """Keep the requests, and answer each with nothing."""
        self.values += (request.data for request in requests)
        return [b""] * len(requests)

    def capture(self) -> Callable[[], bytes]:
        """Return what encodes the present state."""
        values = self.values.copy()
        return lambda: b"".join(values)

    def install(self, data: bytes) -> None:
        """Replace the state."""
        self.values = [data[first : first + len(VALUE)] for first in range(0, len(data), len(VALUE))]


def alone(folder: Path | None = None, *, log: str = "", address: str = "") -> HostOptions:
    """Return the options of a cluster's only node. Others can reach it if it has an `address`."""
    founders, directory = {1: address or "127.0.0.1:1"}, (folder or new_folder()) / "data"
    listen = address or "127.0.0.1:0"
    return HostOptions(cluster="wide", node=1, founders=founders, listen=listen, data_dir=directory, log=log)


async def _proposals(count: int) -> float:
    async with await Host.open(alone()) as host:
        group = await host.open_group("values", machine := Values())
        await group.read()
        watch = Stopwatch()
        for _ in range(count):
            await group.propose(VALUE)
        expect(len(machine.values), count)
        return watch.per(count)


LONE_PROPOSAL: Final = Baseline("a host's lone proposal", lambda _: asyncio.run(_proposals(50)))
