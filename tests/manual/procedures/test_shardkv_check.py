"""The check before a stop in examples/shardkv/README.md, on nodes in virtual time."""

import asyncio

import pytest
from deployment import simulate
from test_shardkv_recovery import Shards

from examples.shardkv import ctl


async def say(cluster, *words: str) -> int:
    return await ctl.run(["--servers", cluster.server(1), *words])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cut", "fault"),
    [((5, 6), "group 1: nodes 5 and 6 cannot reach each other"), ((2, 3), "group meta: "), ((2, 6), "")],
)
def test_status_check_names_a_link_that_has_just_fallen_silent_if_a_group_needs_it(tmp_path, capsys, cut, fault):
    async def scenario(cluster) -> None:
        await cluster.begin(6, "4,5,6")
        await cluster.call(1, cluster.group(1, "meta").transfer(1))
        await cluster.call(4, cluster.group(4, "shard-1").transfer(4))
        await asyncio.sleep(3)
        assert await say(cluster, "status", "--check") == 0
        cluster.network.cut |= {cut, cut[::-1]}
        assert await say(cluster, "status", "--check") == bool(fault)
        assert fault in capsys.readouterr().out

    simulate(scenario, tmp_path, kind=Shards)
