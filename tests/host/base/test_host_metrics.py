"""Host metrics: counts of syncs and sent messages, late ticks, and request latencies."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest
from real_hosts import TICK, cluster, run
from waiting import until

from pyraft.admin.metrics import Metrics
from pyraft.host.base.metrics import HostMetrics


@pytest.mark.slow
def test_every_node_counts_the_log_syncs_and_messages_of_writes(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            await nodes.group(1).propose(b"first")
            before = {id: host.figures() for id, host in nodes.hosts.items()}
            for number in range(10):
                await nodes.group(1).propose(b"%d" % number)
                # The followers can commit an entry before the leader has synced it. The next would share that sync.
                await until(lambda: not any(group.driver.log.is_writing for group in nodes.groups().values()))
            await until(lambda: all(len(notebook.lines) == 11 for notebook in nodes.notebooks.values()))
            for id, host in nodes.hosts.items():
                grown = {name: count - before[id][name] for name, count in host.figures().items()}
                least = 10 if id == nodes.group(1).leader else 1  # a follower may get several at once
                assert least <= grown["log_syncs"] <= grown["log_commits"] <= grown["log_records"]
                assert grown["log_sync_microseconds"] > 0
                assert least <= grown["sent_frames"] <= grown["sent_messages"]
                assert grown["sent_bytes"] > 10 * grown["sent_messages"]

    run(scenario())


def test_blocked_event_loop_increases_the_count_of_late_ticks(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            host = nodes.hosts[1]
            before = host.figures()
            time.sleep(TICK + 0.15)
            await until(lambda: host.figures()["ticks"] > before["ticks"])
            assert host.figures()["ticks_late_100_ms"] > before["ticks_late_100_ms"]

    run(scenario())


def test_late_tick_increments_the_counter_of_every_lateness_threshold_that_it_exceeds() -> None:
    metrics = HostMetrics()
    for late in (0.0, 0.0015, 0.03):
        metrics.note_tick(late)
    counts = metrics.as_dict()
    names = ("ticks", "ticks_late_1_ms", "ticks_late_2_ms", "ticks_late_20_ms", "ticks_late_50_ms")
    assert [counts[name] for name in names] == [3, 2, 1, 1, 0]


def test_latency_histogram_buckets_are_cumulative() -> None:
    metrics = HostMetrics()
    for seconds in (0.0001, 0.001, 0.0011, 11.0):
        metrics.reads.observe(seconds)
    counts = metrics.as_dict()
    assert [counts[f"reads_within_{bound}_us"] for bound in (250, 500, 1000, 2500, 10_000_000)] == [1, 1, 2, 3, 3]
    assert (counts["reads"], counts["read_microseconds"], counts["writes"]) == (4, 11_002_200, 0)


def test_request_duration_histogram_records_reads_and_writes_on_the_calling_node(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            group, registry = nodes.group(1), Metrics(nodes.hosts[1]).registry

            def sample(name, kind, **labels):
                return registry.get_sample_value(f"pyraft_request_duration_seconds_{name}", {"kind": kind, **labels})

            for kind, request in (("write", lambda: group.propose(b"x")), ("read", group.read)):
                await request()
                count, quick, total = sample("count", kind), sample("bucket", kind, le="0.01"), sample("sum", kind)
                waiting = asyncio.gather(request(), request())
                await asyncio.sleep(0)
                time.sleep(0.011)
                await waiting
                assert sample("count", kind) == sample("bucket", kind, le="+Inf") == count + 2
                assert sample("bucket", kind, le="0.01") == quick
                assert sample("sum", kind) >= total + 0.022
            assert nodes.hosts[2].figures()["writes"] == 0

    run(scenario())
