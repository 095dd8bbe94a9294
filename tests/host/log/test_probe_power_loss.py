"""Probes sync `raft.mark` between a host's writes. Its log still opens after a power failure, with all that it had."""

import asyncio
from functools import partial
from importlib.util import find_spec

import pytest
from needs import needs_recorder
from power_cuts import PowerCuts, acknowledge

from pyraft.host import GroupOptions, Host, HostOptions

pytestmark = [pytest.mark.long, needs_recorder]

KINDS = ["segments", "sqlite", *([pytest.param("rocksdb", id="rocksdb_log")] if find_spec("rocksdict") else [])]


class Count:
    count = 0

    def apply(self, requests):
        self.count += len(requests)
        return [b""] * len(requests)

    def capture(self):
        return lambda count=self.count: b"%d" % count

    def install(self, data):
        self.count = int(data)


def on_a_host(scenario, kind, root):
    async def run():
        founders = {1: "127.0.0.1:0"}
        options = HostOptions(cluster="c", node=1, founders=founders, data_dir=root / "a", log=kind, tick_seconds=0.005)
        async with await Host.open(options) as host:
            group = await host.open_group("g", machine := Count(), options=GroupOptions(request_seconds=60))
            await group.read()
            return await scenario(group, machine)

    return asyncio.run(run())


async def write_and_probe(group, machine):
    async def write():
        await group.propose(bytes(600))  # It spans several sectors.
        acknowledge(count=machine.count)

    assert await asyncio.gather(write(), group.probe()) == [None, []]
    group.driver.log.write_commit()  # It is not synced, so the mark must not include it.
    await asyncio.sleep(0)
    assert await group.probe() == []
    await write()


async def count(_, machine):
    return machine.count


@pytest.mark.parametrize("kind", KINDS)
def test_probes_beside_writes_lose_nothing(kind):
    def check(root, acknowledged):
        assert on_a_host(count, kind, root) >= acknowledged.get("count", 0)

    cuts = PowerCuts(check, partial(on_a_host, count, kind), has_journal=kind == "rocksdb")
    cuts.during(partial(on_a_host, write_and_probe, kind))
