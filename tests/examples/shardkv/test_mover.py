"""shardkv's mover, which drives slot moves between groups, with fake groups."""

from __future__ import annotations

import asyncio

import pytest
from virtual_time import run

from examples.shardkv.meta import Meta
from examples.shardkv.meta.cluster_map import ClusterMap, Move, ShardGroup
from examples.shardkv.meta.machine import end_command
from examples.shardkv.moves.mover import MAX_AT_ONCE, Mover
from examples.shardkv.moves.plan import Next, next_step
from examples.shardkv.routes import Routes
from examples.shardkv.shard import Shard
from examples.shardkv.shard.commands import GROUP_BYTES, Order, Step
from examples.shardkv.shard.questions import answer
from examples.shardkv.shard.slot import SlotStatus, View
from examples.shardkv.slots import META
from pyraft.host import NotServedError, Request

SLOTS = 3 * MAX_AT_ONCE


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
def test_slot_moves_to_a_group_without_a_quorum_do_not_block_other_moves(timeout) -> None:
    async def scenario() -> None:
        meta = Meta(SLOTS)
        moves = {slot: Move(1, 1 if slot < 2 * MAX_AT_ONCE else 2) for slot in range(SLOTS)}
        groups = {1: ShardGroup((1,)), 2: ShardGroup((1,))}
        meta.map = ClusterMap(1, 2, {1: "127.0.0.1:1"}, groups, (META,) * SLOTS, moves)
        errors: list[BaseException] = []
        mover = Mover(meta, TwoGroups(meta), errors.append)
        mover.routes.timeout = timeout
        mover.leader_started(1)
        await asyncio.sleep(10)
        assert meta.map.owners.count(2) == mover.done == MAX_AT_ONCE
        assert set(mover.problems) == {1}
        assert not errors
        mover.close()

    run(scenario())


def test_unexpected_exception_while_moving_slots_is_passed_to_the_failure_callback() -> None:
    """The background task that moves hash slots between shard groups raises an unexpected exception.

    If it died silently, slot moves would wait for ever on a node that looks healthy.
    """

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


def leaving_without_a_quorum(owner: int) -> tuple[Meta, TwoGroups]:
    """All slots of `owner` are on their way to group 1, which is told to leave."""
    meta = Meta(SLOTS)
    groups, moves = {1: ShardGroup((1,)), 2: ShardGroup((1,))}, dict.fromkeys(range(SLOTS), Move(5, 1))
    meta.map = ClusterMap(5, 2, {1: "127.0.0.1:1"}, groups, (owner,) * SLOTS, moves)
    meta.apply([Request(1, 1, b"0 leave 1")])
    routes = TwoGroups(meta)
    for slot in range(SLOTS if owner != META else 0):
        obey(routes.shard, Order(Step.PREPARE, slot, 1))
        obey(routes.shard, Order(Step.OWN, slot, 1, routes.shard.view(slot).total()))
    return meta, routes


def obey(shard: Shard, order: Order) -> None:
    shard.apply([Request(1, 1, order.encode())])


def freeze(shard: Shard, slot: int) -> None:
    obey(shard, Order(Step.FREEZE, slot, 5, (1).to_bytes(GROUP_BYTES)))


def move_for_a_while(meta: Meta, routes: TwoGroups) -> None:
    async def scenario() -> None:
        mover = Mover(meta, routes, pytest.fail)
        mover.leader_started(1)
        await asyncio.sleep(20)
        mover.close()

    run(scenario())


@pytest.mark.parametrize("owner", [2, META])
def test_shard_group_that_has_no_quorum_and_owns_no_slot_can_be_removed_from_the_cluster(owner: int) -> None:
    meta, routes = leaving_without_a_quorum(owner)
    move_for_a_while(meta, routes)
    assert (list(meta.map.groups), meta.map.moves, set(meta.map.owners)) == ([2], {}, {2})
    freeze(routes.shard, 7)  # from a mover that is late
    assert routes.shard.running() == 2**SLOTS - 1


def test_slot_move_is_not_rolled_back_if_its_source_stopped_writes_and_its_destination_has_no_quorum() -> None:
    """A hash slot is moving from shard group 2 to group 1, and group 2 has already stopped accepting writes to it.
    Group 1 has lost its quorum and is told to leave the cluster. It may have taken over the slot and acknowledged
    writes before that. The move must stay pending, because giving the slot back to group 2 could lose those writes.
    """
    meta, routes = leaving_without_a_quorum(2)
    freeze(routes.shard, 7)
    move_for_a_while(meta, routes)
    assert list(meta.map.moves) == [7]
    assert routes.shard.status(7) is SlotStatus.MIGRATING


def test_assigning_an_unowned_slot_to_a_failed_group_is_not_undone_if_it_owns_the_preceding_slot() -> None:
    """Hash slots that have no owner yet are being assigned to shard group 1, which loses its quorum and is told to
    leave the cluster. Slot 7 is recorded as assigned and slot 8 is not, but group 1 may already hold an empty slot 8. A
    key scan continues from one slot into the next if the same group holds both. If another group stored keys in slot 8,
    a scan from slot 7 would read group 1's empty slot and miss them. Slot 8 must therefore not be given to another
    group.
    """
    meta, routes = leaving_without_a_quorum(META)
    meta.apply([Request(1, 1, end_command(7, 5, True))])
    move_for_a_while(meta, routes)
    assert meta.map.owners[:9] == (*[2] * 7, 1, META)


def test_slot_move_counts_as_undone_once_its_source_group_has_rolled_it_back() -> None:
    source, receiver = View(SlotStatus.RUNNING, 6, 0, b""), View(SlotStatus.IMPORTING, 5, 0, b"")
    assert next_step(5, True, source, receiver, 0) is Next.UNDONE
