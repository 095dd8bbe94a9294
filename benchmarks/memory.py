"""`python -m benchmarks.memory NAME`: long runs of real processes, with their memory and rates at the end.

overwrite  so many writes to 1,000 keys of the example's store, three processes: memory and disk at each tenth
scan       so many keys of the example's store are read page by page while others write to them
bulk       a follower of a durable state, of so many MiB, begins with nothing while writes go on: memory, delays, rate
bulk-20    the same with a limit of 20 MiB a second in place of 50, for slow processors
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from tqdm import tqdm

from benchmarks.builds import ROOT
from examples.raftexample.client import Client as StoreClient
from examples.raftexample.cluster_processes import ClusterProcesses
from examples.raftexample.store import command, put
from examples.raftexample.store.commands import MAX_ITEMS
from pyraft.host import Client
from pyraft.processes import free_ports


def free_addresses(count: int) -> list[str]:
    """Return addresses of this machine at which nobody listens."""
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


async def bulk(rate: int, mebibytes: int) -> str:
    return await asyncio.to_thread(_bulk, rate, mebibytes)


def _bulk(rate: int, mebibytes: int) -> str:
    sys.path.append(str(ROOT / "tests" / "host"))  # the nodes are those that the tests of snapshots kill
    kit = import_module("snapshot_process")
    with tempfile.TemporaryDirectory() as directory:
        addresses = dict(enumerate(free_addresses(3), 1))
        pieces = (mebibytes << 20) // kit.PIECE_BYTES
        nodes = kit.Nodes(Path(directory), addresses, pieces=pieces, entries=2000, rate=rate << 20, writers=4)
        idle = kit.Process("loop_lag.py", Path(directory) / "log-idle")
        try:
            for id in (1, 2):
                nodes.start(id)
            nodes.until(lambda: all(kit.has_all(nodes, id) for id in (1, 2)), 1800)
            nodes.until(lambda: all(nodes.running[id].last["first"] > pieces // 16 + 10 for id in (1, 2)), 1800)
            leads = 0
            while leads != nodes.leader() or not leads:  # what the filling left to write may cost the leader its place
                nodes.until(lambda: nodes.leader() != 0)
                leads = nodes.leader()
                leader = nodes.running[leads]
                (nodes.directory / f"forget-{leads}").touch()
                time.sleep(2)
                quiet = leader.last
                time.sleep(10)
            before, idle_before = leader.last, idle.last
            leader.highest_memory = 0
            follower = nodes.start(3)
            nodes.until(lambda: bool(follower.last) and nodes.all_sent() > 8 << 20, 1800)
            first, began = follower.last, leader.last
            nodes.until(lambda: nodes.all_sent() > (mebibytes - 16) << 20, 1800)
            ended = leader.last
            nodes.until(lambda: kit.has_all(nodes, 3), 1800)
            after, last, idle_after = leader.last, follower.last, idle.last
        finally:
            idle.kill()
            nodes.end()

    def writes(one: dict[str, Any], other: dict[str, Any]) -> float:
        return float((other["written"] - one["written"]) / (other["time"] - one["time"]))

    carried = (ended["snapshot_sent_bytes"] - began["snapshot_sent_bytes"]) / 2**20 / (ended["time"] - began["time"])
    return (
        f"{mebibytes} MiB: memory +{(leader.highest_memory - before['memory']) / 2**20:.0f} MiB on the leader, "
        f"+{(follower.highest_memory - first['memory']) / 2**20:.0f} on the follower; "
        f"later than 50 ms, and so if there had always been a processor: leader {late(before, after)}, follower "
        f"{late(first, last)}, an idle loop beside them {late(idle_before, idle_after)}; the leader in 10 s before "
        f"{late(quiet, before)}; writes a second {writes(quiet, before):.0f} before, "
        f"{writes(before, after):.0f} meanwhile; {carried:.1f} MiB/s with a limit of {rate}"
    )


def late(one: dict[str, Any], other: dict[str, Any]) -> str:
    """How often a loop was late between two moments."""
    longest = f"longest {1000 * other['lag_longest']:.0f} ms"
    return f"{other['lag_late'] - one['lag_late']} and {other['lag_own'] - one['lag_own']} times ({longest})"


@asynccontextmanager
async def streamed_store() -> AsyncIterator[tuple[ClusterProcesses, StoreClient, Client]]:
    """Three processes of the example's store, a client of their HTTP, and one of their stream."""
    with tempfile.TemporaryDirectory() as directory, ClusterProcesses(Path(directory)) as cluster:
        addresses = free_addresses(3)
        for id, address in zip(cluster.nodes, addresses, strict=True):
            cluster.start(id, [*cluster.command(id), "--stream-port", address.rpartition(":")[2]])
        async with StoreClient(cluster.urls) as reader, Client(addresses) as client:
            yield cluster, reader, client


async def overwrite(times: int) -> str:
    async with streamed_store() as (cluster, reader, client):
        await cluster.wait_for_leader(reader, 60)
        sizes = []
        rates = []
        for tenth in range(10):
            began = time.monotonic()
            numbers = iter(range(times // 10))
            await asyncio.gather(*(_overwrite(client, numbers) for _ in range(512)))
            rates.append(times / 10 / (time.monotonic() - began))
            sizes.append([_sizes(cluster, id) for id in cluster.nodes])
            shown = ", ".join(f"{memory:.0f}/{disk:.0f}" for memory, disk in sizes[-1])
            print(f"{(tenth + 1) * times // 10:9,} writes: MiB of memory/disk {shown}; {rates[-1]:.0f} writes/s")
    memory, disk = (max(one[part] for one in sizes[-1]) - max(one[part] for one in sizes[2]) for part in (0, 1))
    return f"{times:,} writes; after the third tenth memory has grown by {memory:.0f} MiB, the disk by {disk:.0f}"


async def scan(times: int) -> str:
    """Each key comes once, in order, and pages never go back in time."""
    async with streamed_store() as (cluster, reader, client):
        leader = await cluster.wait_for_leader(reader, 60)
        for begin in tqdm(range(0, times, MAX_ITEMS), desc="writing", disable=None):
            keys = range(begin, min(begin + MAX_ITEMS, times))
            await client.propose(command(*(put(b"key-%09d" % key, b"first") for key in keys)))
        is_over = False
        written = 0

        async def write(chance: random.Random) -> None:
            nonlocal written
            while not is_over:
                await client.propose(command(put(b"key-%09d" % chance.randrange(times), b"%d" % written)))
                written += 1

        writers = [asyncio.create_task(write(random.Random(seed))) for seed in range(32)]
        began = time.monotonic()
        found, changed, pages, revision = 0, 0, 0, 0
        after: bytes | None = None
        bar = tqdm(desc="reading", total=times, disable=None)
        while True:
            page = await reader.page(leader, after=after)
            for key, value, _ in page.found:
                assert key == b"key-%09d" % found, f"expected key {found}, got {key!r}"
                found += 1
                changed += value != b"first"
            assert page.revision >= revision, "a page is older than the one before it"
            after, revision, pages = page.after, page.revision, pages + 1
            bar.update(len(page.found))
            if after is None:
                break
        bar.close()
        is_over = True
        await asyncio.gather(*writers)
    assert found == times, f"{found} of {times} keys came"
    seconds = time.monotonic() - began
    return f"{found:,} keys in {pages:,} pages and {seconds:.0f} s, {changed:,} with a later value; {written:,} writes"


async def _overwrite(client: Client, numbers: Iterator[int]) -> None:
    for number in numbers:
        await client.propose(command(put(b"key-%d" % (number % 1000), b"%0100d" % number)))


def _sizes(cluster: ClusterProcesses, id: int) -> tuple[float, float]:
    """The memory of a node and the size of its directory, in MiB."""
    node = cluster.nodes[id]
    assert node.process is not None
    pages = int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1])
    files = [path.stat().st_size for path in node.data.rglob("*") if path.is_file()]
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20, sum(files) / 2**20


RUNS: dict[str, tuple[Callable[[int], Coroutine[None, None, str]], int]] = {
    "overwrite": (overwrite, 1_000_000),
    "scan": (scan, 1_000_000),
    "bulk": (partial(bulk, 50), 2048),
    "bulk-20": (partial(bulk, 20), 2048),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", choices=RUNS)
    parser.add_argument("--times", type=int, help="how often, or how much")
    options = parser.parse_args()
    measure, times = RUNS[options.name]
    began = time.monotonic()
    print(asyncio.run(measure(options.times or times)), f"({time.monotonic() - began:.0f} s)")


if __name__ == "__main__":
    main()
