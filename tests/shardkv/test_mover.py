"""The mover, with groups that answer as a test wants."""

from __future__ import annotations

import asyncio

import pytest
from virtual_time import run

from examples.shardkv.meta import Meta
from examples.shardkv.meta.cluster_map import ClusterMap, Move, ShardGroup
from examples.shardkv.moves.mover import MOST_AT_ONCE, Mover
from examples.shardkv.routes import Routes
from examples.shardkv.shard import Shard
from examples.shardkv.shard.questions import answer
from examples.shardkv.slots import META
from pyraft.host import NotServedError, Request

SLOTS = 3 * MOST_AT_ONCE


class TwoGroups(Routes):
    """Group 1 has no quorum, group 2 answers."""

    def __init__(self, meta: Meta) -> None:
        super().__init__(["127.0.0.1:1"])
        self.meta = meta
        self.timeout = 0
        self.shard = Shard()

    async def ask(self, group: int, question: bytes) -> bytes:
        """As the group does."""
        if group == 1:
            await asyncio.sleep(self.timeout)
            raise NotServedError("no quorum", may_still_happen=False)
        return answer(self.shard, question)

    async def propose(self, group: int, command: bytes) -> bytes:
        """As the group does."""
        return (self.meta if group == META else self.shard).apply([Request(1, 1, command)])[0]


@pytest.mark.parametrize("timeout", [0, 6])
def test_slots_of_a_group_without_a_quorum_do_not_hold_up_the_others(timeout) -> None:
    async def scenario() -> None:
        meta = Meta(SLOTS)
        moves = {slot: Move(1, 1 if slot < 2 * MOST_AT_ONCE else 2) for slot in range(SLOTS)}
        groups = {1: ShardGroup((1,)), 2: ShardGroup((1,))}
        meta.map = ClusterMap(1, 2, {1: "127.0.0.1:1"}, groups, (META,) * SLOTS, moves)
        errors: list[BaseException] = []
        mover = Mover(meta, TwoGroups(meta), errors.append)
        mover.routes.timeout = timeout
        mover.leader_started(1)
        await asyncio.sleep(10)
        assert meta.map.owners.count(2) == mover.done == MOST_AT_ONCE
        assert set(mover.problems) == {1}
        assert not errors
        mover.close()

    run(scenario())


def test_an_error_that_ends_all_moves_is_told() -> None:
    """Slots would wait for ever, on a node that looks well."""

    class NoMap(TwoGroups):
        def learn(self, found: ClusterMap) -> None:
            raise ZeroDivisionError

    async def scenario() -> None:
        errors: list[BaseException] = []
        meta = Meta()
        Mover(meta, NoMap(meta), errors.append).leader_started(1)
        await asyncio.sleep(1)
        assert [type(error) for error in errors] == [ZeroDivisionError]

    run(scenario())
