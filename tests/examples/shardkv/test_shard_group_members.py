"""The agents of a shard group's nodes change its members: real groups, in virtual time."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from virtual_cluster import Cluster, simulate

from examples.shardkv.agent import Agent
from examples.shardkv.meta.cluster_map import ClusterMap, ShardGroup
from pyraft.host import GroupOptions


@pytest.mark.slow
def test_delayed_membership_change_does_not_undo_a_later_change() -> None:
    """A leader is partitioned while adding node 4, and a new leader adds node 5 instead.

    When the partition heals, the old leader's pending change must neither add node 4 nor remove node 5.
    """

    async def scenario() -> None:
        cluster, settled = await Cluster.open(), list[str]()

        async def change(command: str) -> None:
            settled.append(command)

        def carry_out(node: Any, nodes: list[int], number: int) -> asyncio.Task[None]:
            wanted = ShardGroup((*nodes,), change=number)

            async def refresh() -> ClusterMap:
                return ClusterMap(number, groups={1: wanted})

            routes: Any = SimpleNamespace(change=change, refresh=refresh, map=ClusterMap(0))
            agent: Any = Agent(node, node, routes, GroupOptions())
            return asyncio.create_task(agent._change(1, wanted, node.group, cluster.urls))

        old, new = await cluster.leader(), await cluster.follower()
        staying = sorted({old.id, new.id})
        await cluster.start(4)
        await cluster.start(5)
        cluster.cut = {old.id}
        held_up = carry_out(old, [*staying, 4], 7)
        await cluster.until(lambda: new.group.leader not in (0, old.id))
        await carry_out(new, [*staying, 5], 8)
        assert settled == ["settled 1 8"]
        await cluster.crash(4)
        cluster.cut = set()
        await held_up
        await asyncio.sleep(5)
        members = new.group.members
        assert members.ids == {*staying, 5}
        assert members.goal is None
        await cluster.end()

    simulate(scenario())
