"""raftexample with few file descriptors, slow DNS lookups or a slow link."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from processes import Scenario, run, running

from examples.raftexample.chaos.cluster_processes import ClusterProcesses


@pytest.mark.long
def test_idle_clients_neither_exhaust_descriptors_nor_flood_the_log(tmp_path: Path) -> None:
    async def scenario() -> None:
        with ClusterProcesses(tmp_path, 1, ["--tick-ms", "50"]) as cluster:
            cluster.start(1, ["sh", "-c", 'ulimit -n 64; exec "$@"', "sh", *cluster.command(1)])
            async with Scenario.of(cluster) as at:
                port = cluster.nodes[1].port
                idle = [await asyncio.open_connection("127.0.0.1", port) for _ in range(150)]
                for number in range(5):
                    await at.client.put(1, f"key-{number}", b"value")
                for _, writer in idle:
                    writer.close()
                await at.client.put(1, "key", b"value")
                assert len(cluster.nodes[1].log.read_text().splitlines()) < 15

    run(scenario())


SLOW_NAMES = """
import socket, time
real = socket.getaddrinfo
def getaddrinfo(host, *arguments, **more):
    if isinstance(host, str) and host.endswith(".slow"):
        time.sleep(60)
    return real(host, *arguments, **more)
socket.getaddrinfo = getaddrinfo
"""


@pytest.mark.long
def test_slow_dns_lookups_do_not_block_writes_snapshots_or_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "sitecustomize.py").write_text(SLOW_NAMES)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))

    async def scenario() -> None:
        async with running(tmp_path, 2, "--snapshot-count", "40") as at:
            for id in range(10, 18):
                learner = {id: f"http://n{id}.slow:9000"}
                assert (await at.change(at.leader, learners=learner))[0] == 204
            other = 3 - at.leader
            for number in range(100):
                await at.client.put(at.leader, f"key-{number}", b"value")
            await at.until(at.leader, lambda status: status["snapshot_index"] > 40)
            assert at.cluster.stop(other) == 0, "within ten seconds"
            at.cluster.start(other)
            await at.until(other, lambda status: status["keys"] == 100)

    run(scenario())


@asynccontextmanager
async def slow_link(to: int, bytes_per_second: int) -> AsyncIterator[int]:
    """Forward connections to port `to`; yield the port that takes them."""
    loop = asyncio.get_running_loop()
    free_at = loop.time()
    tasks: set[asyncio.Task[None]] = set()

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_slow: bool) -> None:
        nonlocal free_at
        try:
            while data := await reader.read(1 << 14):
                if is_slow:
                    free_at = max(free_at, loop.time()) + len(data) / bytes_per_second
                    await asyncio.sleep(free_at - loop.time())
                writer.write(data)
                await writer.drain()
        except OSError:
            pass
        finally:
            writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            there = await asyncio.open_connection("127.0.0.1", to)
        except OSError:
            writer.close()
            return
        for work in (pump(reader, there[1], True), pump(there[0], writer, False)):
            task = asyncio.create_task(work)
            tasks.add(task)
            task.add_done_callback(tasks.discard)

    server = await asyncio.start_server(serve, "127.0.0.1", 0, limit=1 << 14)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@pytest.mark.long
def test_a_follower_behind_a_slow_link_catches_up_while_writes_go_on(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running(tmp_path, 1, "--snapshot-count", "40") as at:
            await asyncio.gather(*(at.client.put(1, f"large-{number}", bytes(1 << 16)) for number in range(48)))
            node = at.cluster.add(2)
            command = at.cluster.command(2)
            async with slow_link(node.peer_port, 1 << 20) as port:  # three seconds for a snapshot
                command[command.index("--advertise") + 1] = f"http://127.0.0.1:{port}"
                at.cluster.start(2, [*command, "--listen", node.peer_url])
                adding = asyncio.create_task(at.change(1, add={2: f"http://127.0.0.1:{port}"}))
                writes = 0
                while await at.voters(1) != [1, 2]:
                    await at.client.put(1, f"small-{writes % 10}", b"%d" % writes)
                    writes += 1
                assert writes > 80, "more than a leader keeps for others"
                await adding
            assert at.cluster.nodes[2].log.read_text().count("installed a snapshot") <= 2

    run(scenario())
