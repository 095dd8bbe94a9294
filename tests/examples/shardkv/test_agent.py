"""shardkv's agent, which opens a node's shard groups and changes their members, on a fake host."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from virtual_time import run

from examples.shardkv.agent import Agent
from examples.shardkv.meta import Meta
from examples.shardkv.meta.cluster_map import ClusterMap, ShardGroup
from examples.shardkv.routes import Routes
from pyraft.host import GroupError, GroupOptions, Members
from pyraft.host.membership import Goal, Wish
from raftpb import ConfState


class FakeHost:
    """Node 1. It never gets to open group 1: the state is lost here, and nobody has it."""

    def __init__(self) -> None:
        self.node = 1
        self.address = "127.0.0.1:2"
        self.groups: dict[str, str] = {}
        self.open: set[str] = set()
        self.busy: set[str] = set()
        self.destroyed: list[str] = []

    async def open_group(self, name: str, *_: Any, **__: Any) -> str:
        self.busy.add(name)
        try:
            await asyncio.sleep(1e9 if name == "shard-1" else 0)
        finally:
            self.busy.remove(name)
        self.open.add(name)
        return name

    def add_node(self, id: int, address: str) -> None: ...

    async def destroy_group(self, name: str) -> None:
        if name in self.busy:
            raise GroupError("it is being opened")
        self.destroyed.append(name)


class FakeServer:
    """Serves nobody."""

    address = "127.0.0.1:1"

    def add(self, *_: Any) -> None: ...

    def remove(self, _: str) -> None: ...


class FakeRoutes:
    """Knows the map that a test gives."""

    def __init__(self, *groups: int) -> None:
        self.give(*groups)

    def give(self, *groups: int) -> None:
        found = {number: ShardGroup((1,)) for number in groups}
        self.map = ClusterMap(1, max(groups), {1: FakeServer.address}, found, peers={1: "127.0.0.1:2"})

    async def refresh(self) -> ClusterMap:
        return self.map


def test_group_that_fails_to_open_blocks_no_other_group_and_can_be_destroyed() -> None:
    async def scenario() -> None:
        host, routes = FakeHost(), FakeRoutes(1, 2)
        agent: Any = Agent(host, FakeServer(), routes, GroupOptions())  # type: ignore[arg-type]
        running = asyncio.create_task(agent.run())
        await asyncio.sleep(2)
        assert sorted(agent.shards) == [2]
        routes.give(3)
        await asyncio.sleep(2)
        assert sorted(agent.shards) == [3]
        assert host.destroyed == ["shard-1", "shard-2"]
        running.cancel()
        await asyncio.wait([running])

    run(scenario())


def test_leaving_member_keeps_its_replica_until_the_membership_change_ends() -> None:
    async def scenario() -> None:
        host, routes = FakeHost(), FakeRoutes(2)
        agent: Any = Agent(host, FakeServer(), routes, GroupOptions())  # type: ignore[arg-type]
        running = asyncio.create_task(agent.run())
        for change, parting in ((9, (1,)), (0, ())):
            group = ShardGroup((2,), founders=(1,), change=change, parting=parting, former=(1,))
            routes.map = replace(routes.map, groups={2: group})
            await asyncio.sleep(2)
            assert sorted(agent.shards) == ([2] if change else [])
            assert ("shard-2" in host.destroyed) == (not change)
        running.cancel()
        await asyncio.wait([running])

    run(scenario())


class ChangingGroup:
    """A group of nodes 1, 2 and 3, led by node 1, which is on its way to having node 4 in place of node 3."""

    leader = 1
    is_removed = False

    def __init__(self, reached: tuple[int, ...]) -> None:
        self.members = Members(ConfState((1, 2, 3)), goal=Goal(frozenset({1, 2, 4})))
        self.removed: set[int] = set()
        self._reached = reached

    async def change(self, *, add: dict[int, str], remove: set[int], version: int, seconds: float) -> None:
        self.removed = {*remove}
        self.members = Members(ConfState(self._reached))


class SettlingRoutes:
    """Knows the map, with one group, and what the meta group was told."""

    def __init__(self, group: ShardGroup) -> None:
        self.map = ClusterMap(9, 7, groups={7: group})
        self.told: list[str] = []

    async def refresh(self) -> ClusterMap:
        return self.map

    async def change(self, command: str) -> None:
        self.told.append(command)


@pytest.mark.parametrize(("reached", "is_settled"), [((1, 2, 5), True), ((1, 2, 4, 5), False)])
def test_membership_change_is_reported_complete_only_after_unwanted_nodes_are_removed(
    reached: tuple[int, ...], is_settled: bool
) -> None:
    """A Raft group is still adding node 4 when a newer membership change asks for nodes 1, 2 and 5 only. Node 4 may
    therefore become a member although it is no longer wanted. Unwanted nodes delete their logs once the leader reports
    the newer change as complete. The leader must not send that report while node 4 is a member.
    """

    async def scenario() -> None:
        group, wanted = ChangingGroup(reached), ShardGroup((1, 2, 5), change=9)
        routes = SettlingRoutes(wanted)
        agent: Any = Agent(FakeHost(), FakeServer(), routes, GroupOptions())  # type: ignore[arg-type]
        await agent._change(7, wanted, group, {5: "e:1"})
        assert group.removed == {3, 4}
        assert routes.told == (["settled 7 9"] if is_settled else [])

    run(scenario())


def test_removed_node_does_not_report_the_membership_change_as_complete() -> None:
    """A leader carries out a membership change that removes the leader itself. Removed nodes delete their logs once the
    change is reported complete. The old leader cannot know whether the remaining members can elect a leader without
    those logs. It must therefore leave the report to its successor.
    """

    async def scenario() -> None:
        group, wanted = ChangingGroup((2, 4, 5)), ShardGroup((2, 4, 5), change=9)
        group.is_removed = True
        routes = SettlingRoutes(wanted)
        agent: Any = Agent(FakeHost(), FakeServer(), routes, GroupOptions())  # type: ignore[arg-type]
        await agent._change(7, wanted, group, {4: "d:1", 5: "e:1"})
        assert group.removed == {1, 3}
        assert routes.told == []

    run(scenario())


def test_superseded_membership_change_is_skipped() -> None:
    """A node is about to carry out a membership change that a later change has superseded.

    Going ahead could remove a member that the later change wants, and a removed node can never rejoin.
    """

    async def scenario() -> None:
        group = ChangingGroup((1, 2, 5))
        routes = SettlingRoutes(ShardGroup((1, 2, 3), change=12))
        agent: Any = Agent(FakeHost(), FakeServer(), routes, GroupOptions())  # type: ignore[arg-type]
        await agent._change(7, ShardGroup((1, 2, 5), change=9), group, {5: "e:1"})
        assert not group.removed

    run(scenario())


def test_new_membership_change_can_keep_a_voter_that_an_unfinished_change_would_remove():
    goals = []

    async def change(*, add, remove, **_):
        goals.append(Wish(add=add, learners={}, remove=frozenset(remove)).goal_after(group.members))

    async def scenario():
        wanted = ShardGroup((1, 3, 5), change=9)
        agent = Agent(FakeHost(), FakeServer(), SettlingRoutes(wanted), GroupOptions())
        await agent._change(7, wanted, group, {5: "e:1"})

    group = ChangingGroup((1, 3, 5))
    group.change = change
    run(scenario())
    assert [goal.voters for goal in goals] == [{1, 3, 5}]


def test_node_that_replicates_the_slot_map_opens_its_shards_without_reaching_another_node() -> None:
    async def scenario() -> None:
        routes: Any = Routes(["127.0.0.1:1"])
        meta = Meta()
        meta.map = replace(FakeRoutes(2).map, version=3)
        agent: Any = Agent(FakeHost(), FakeServer(), routes, GroupOptions(), meta)  # type: ignore[arg-type]
        running = asyncio.create_task(agent.run())
        await asyncio.sleep(0.01)
        assert sorted(agent.shards) == [2]
        running.cancel()
        await asyncio.wait([running])

    run(scenario())
