"""A watch without changes can resume on another node after a burst of writes to other keys."""

import asyncio

import pytest

from pyraft.blocks import history
from pyraft.service import Service
from pyraft.service.store import watch_feeds
from rafttest.service import run, start_cluster


@pytest.mark.slow
def test_an_idle_watch_resumes_after_a_failover_although_other_keys_overflowed_the_history(monkeypatch):
    monkeypatch.setattr(history, "MAX_EVENTS", 8)
    monkeypatch.setattr(watch_feeds, "MAX_FORGOTTEN_BYTES", 300_000)  # the keys of about 40 writes

    async def main():
        nodes = await start_cluster(Service(), replay=False)
        client, leader = nodes.client(), await nodes.leader()
        change = asyncio.create_task(anext(client.kv.watch("quiet/")))
        await asyncio.sleep(0.1)
        for number in range(100):
            await client.kv.set(f"other/{number}", 1)
        leader.kill()
        await client.kv.set("quiet/key", 1)
        assert (await change).key == "quiet/key"

    run(main())
