"""The core beyond steady writes, which `python -m benchmarks` compares with its peers."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from typing import Final

from benchmarks.looped import Group as LoopedGroup
from benchmarks.wide.group import LONE_WRITE, Group
from benchmarks.wide.use import VALUE, Stopwatch, Use, expect
from benchmarks.workloads.bench import storage_of
from pyraft import Config, RawNode, ReadyLoop
from pyraft.aio import restart_node

_TIMES: Final = 100


def _followers(count: int) -> float:
    group = Group(count + 1)
    watch = Stopwatch()
    group.write(_TIMES)
    expect(group.applied[count + 1], _TIMES)
    return watch.per(_TIMES * count)


def _new_leaders(count: int, *, by_transfer: bool) -> float:
    group, moves = Group(count + 1, check_quorum=by_transfer), [(1, 2), (2, 1)] * 5
    watch = Stopwatch()
    for old, new in moves:
        if by_transfer:
            group.nodes[old].transfer_leader(new)
        else:
            group.nodes[new].campaign()
        group.run()
        expect(group.nodes[3].basic_status().soft_state.leader, new)
    return watch.per(len(moves) * count)


def _idle_groups(count: int) -> float:
    loop, ticks = ReadyLoop(), 5
    leaders = [LoopedGroup(loop, 3).driven[0] for _ in range(count)]
    sent, watch = leaders[-1].sent, Stopwatch()
    for _ in range(ticks):
        loop.tick()
        loop.run()
    expect(leaders[-1].sent - sent, 2 * ticks)
    return watch.per(ticks * count)


def _status(count: int) -> float:
    leader = Group(count + 1).nodes[1]
    watch = Stopwatch()
    for _ in range(_TIMES):
        expect(len(leader.status().progress), count + 1)
    return watch.per(_TIMES * count)


def _after_long_log(length: int) -> float:
    group = Group()
    group.write(length, together=200)
    watch = Stopwatch()
    group.write(5 * _TIMES)
    return watch.per(5 * _TIMES)


def _burst(at: int, count: int, **options: bool) -> float:
    group = Group(3, RawNode, **options)
    watch = Stopwatch()
    group.write(count, together=count, at=at)
    expect(group.applied[at], count)
    return watch.per(count)


def _looped_burst(count: int) -> float:
    loop = ReadyLoop()
    leader = LoopedGroup(loop, 3).leader
    goal, watch = leader.applied + count, Stopwatch()
    for _ in range(count):
        leader.node.propose(VALUE)
    loop.run()
    expect(leader.applied, goal)
    return watch.per(count)


def _writes_without_quorum(count: int) -> float:
    group = Group()
    group.cut_off = {2, 3}
    watch = Stopwatch()
    group.write(count)
    group.heal()
    expect(group.applied[1], count)
    return watch.per(count)


def _reads(at: int, cut_off: set[int], count: int) -> float:
    group = Group()
    group.cut_off = set(cut_off)
    watch = Stopwatch()
    for number in range(count):
        group.nodes[at].read_index(number.to_bytes(8))
        if cut_off:
            group.run()
    group.heal()
    expect(group.answered, count)
    return watch.per(count)


def _catch_up(count: int) -> float:
    group = Group()
    group.cut_off = {3}
    group.write(count, together=200)
    watch = Stopwatch()
    group.heal()
    expect(group.applied[3], count)
    return watch.per(count)


def _overwrite(count: int) -> float:
    group = Group()
    group.cut_off = {2, 3}
    group.write(count, together=200)
    group.cut_off = {1}
    while not (leader := group.nodes[2].basic_status().soft_state.leader) or leader == 1:
        group.nodes[2].tick()
        group.nodes[3].tick()
        group.run()
    group.write(count, together=200, at=leader)
    watch = Stopwatch()
    group.heal(leader)
    expect(group.applied[1], count)
    return watch.per(count)


def _restart(count: int) -> float:
    group = Group()
    group.write(count, together=200)
    watch = Stopwatch()
    group.nodes[3] = RawNode(Config(id=3, storage=group.logs[3]))
    group.run()
    expect(group.applied[3], 2 * count)
    return watch.per(count)


async def _proposing_tasks(count: int) -> float:
    log = storage_of([1])
    node = restart_node(Config(id=1, storage=log))
    node.campaign()
    watch = Stopwatch()
    proposals, left = asyncio.gather(*(node.propose(VALUE) for _ in range(count))), count
    while left:
        ready = await node.ready()
        log.append(ready.entries)
        if ready.hard_state is not None:
            log.set_hard_state(ready.hard_state)
        left -= sum(1 for entry in ready.committed_entries if entry.data)
        node.advance()
    await proposals
    await node.stop()
    return watch.per(count)


def uses() -> Iterator[Use]:
    """Yield what grows with the members, with the log, and with the requests that wait."""
    for name, item, size, load in (
        ("a write", "follower", 4, _followers),
        ("a transfer of leadership", "follower", 4, partial(_new_leaders, by_transfer=True)),
        ("an election", "follower", 4, partial(_new_leaders, by_transfer=False)),
        ("a tick of idle groups", "group", 1000, _idle_groups),  # Neither size fits the processor's cache.
        ("status", "follower", 4, _status),
        ("a write after a long log", "write", 10_000, _after_long_log),
        ("a burst at the leader", "write", 1500, partial(_burst, 1)),
        ("a burst without lazy_appends", "write", 1500, partial(_burst, 1, lazy_appends=False)),
        ("a burst with batch_append", "write", 1500, partial(_burst, 1, lazy_appends=False, batch_append=True)),
        ("a burst at a follower", "write", 1500, partial(_burst, 2)),
        ("a burst under ReadyLoop", "write", 1500, _looped_burst),
        ("writes that wait for a quorum", "write", 1500, _writes_without_quorum),
        ("a burst of reads at the leader", "read", 1500, partial(_reads, 1, set())),
        ("a burst of reads at a follower", "read", 1500, partial(_reads, 2, set())),
        ("reads that wait for a quorum", "read", 1500, partial(_reads, 1, {2, 3})),
        ("a follower catches up", "entry", 10_000, _catch_up),
        ("an old leader's log is replaced", "entry", 5000, _overwrite),
        ("a restart", "entry", 10_000, _restart),
        ("pyraft.aio, tasks that propose", "task", 1000, lambda count: asyncio.run(_proposing_tasks(count))),
    ):
        yield Use(f"core: {name}", item, size, load, LONE_WRITE)
