"""Simulates commands that raise on one, some or all members. Each seed runs this as its second cluster.

Nodes may stop here, and an operator then fixes their programs, so this cluster has its own invariants and extra faults.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cache
from itertools import combinations, count
from random import Random
from typing import Any, Final

from pyraft.host import GroupOptions
from pyraft.service import CommandError, HostError, Service, State, command, query
from pyraft.service.api import AsyncStore
from pyraft.service.statemachine.protocol_versions import LEVELS
from rafttest.service.cluster import Cluster, ClusterNode, _Loop
from tests.simulators.service.invariants import Checker, virtual_loop
from tests.simulators.service.node_faults import NodeFaults
from tests.simulators.service.options import Options

_EVERYWHERE: Final = 1
_KINDS: Final = (_EVERYWHERE, 2, 3)
"""The values of `kind` for which a program's `pay` command may raise. Kind 0 never raises."""
_BESIDE_READS: Final = 4
_BEFORE_BLACKOUT: Final = 5
"""Two call kinds used only at the end of a run, so that programs that raise for them can still apply earlier calls."""
_CORRECT: Final[frozenset[int]] = frozenset()
_SECONDS: Final = 6.0
_SKIP_SECONDS: Final = 1.0
_MEAN_SECONDS: Final = 0.7
"""The mean time between two faults of the same kind."""
_HEALING_SECONDS: Final = 60.0
_LOAD_SECONDS: Final = 0.8
"""The duration of the phase with failing calls and concurrent reads. One skip often ends while the next call
commits.
"""
_STUTTER_SECONDS: Final = 0.05
_LARGE_BYTES: Final = 40_000
_BLACKOUT_SECONDS: Final = 0.004
"""The maximum delay between a call's response and the crash of all members."""


class PlantedError(Exception):
    """The undeclared exception that a deliberately faulty command raises."""


@cache
def _program(failing: frozenset[int], *, is_declared: bool = True) -> Service:
    """Return a service whose `pay` command raises halfway through if its `kind` is in `failing`."""

    class Ledger(State):
        calls: list[int] = []  # noqa: RUF012

        @command
        def pay(self, number: int, kind: int) -> None:
            self.calls.append(number)
            if kind in failing:
                raise PlantedError(number)
            self.calls.append(-number)

        @query
        def read(self) -> list[int]:
            return self.calls

    return Service(Ledger, same_effect_as=_all_code() if is_declared else [])


@cache
def _all_code() -> list[str]:
    """Return the id of each variant of `_program`. They differ only in which calls fail."""
    kinds = sorted({*_KINDS, *_CORRECT, _BESIDE_READS, _BEFORE_BLACKOUT})
    sets = (frozenset(some) for size in range(len(kinds) + 1) for some in combinations(kinds, size))
    return [_program(failing, is_declared=False).code_id for failing in sets]


def _ledger(service: Service) -> Any:
    return service.schema.classes[""]


def _awaits_decision(node: ClusterNode) -> bool:
    return bool(node.node.group.driver.applier.why_waiting)


async def play_failing(checker: Checker, random: Random, options: Options) -> None:
    loop = virtual_loop()
    assert isinstance(loop, _Loop)
    loop.thread_seconds = lambda: random.random() * options.thread_seconds
    group = GroupOptions(
        election_ticks=5,
        request_seconds=2.0,
        snapshot_entries=options.snapshot_entries,
        catch_up_entries=3,
        slow_follower_bytes=random.choice((0, 1 << 20)),
    )
    cluster = Cluster(loop, _program(frozenset({_EVERYWHERE})), options.nodes, group, replay=False)
    async with asyncio.TaskGroup() as tasks:
        await _FailingRun(cluster, checker, tasks, random, options).play()


class _FailingRun(NodeFaults[ClusterNode]):
    """Runs calls, faults and deploys for a few seconds, then fixes all programs and compares the members' states.

    It then stages two cases that randomly timed faults rarely produce: reads at the moment a command fails, and a crash
    of all members just after a response.
    """

    def __init__(
        self, cluster: Cluster, checker: Checker, tasks: asyncio.TaskGroup, random: Random, options: Options
    ) -> None:
        super().__init__(cluster, checker, tasks, random)
        self._cluster = cluster
        self._checker = checker
        self._faults = options.faults
        self._numbers = count(1)
        self._applied: set[int] = set()
        """The numbers of the calls that were acknowledged or seen in a query result."""
        self._skipped: set[int] = set()
        self._is_mixed = random.random() < 0.5
        """True if members may run different programs, which deploys then change."""

    async def play(self) -> None:
        cluster = self._cluster
        for node in cluster:
            node.service = self._random_program(always_fails=True)
        await asyncio.gather(*(node.restart() for node in cluster))
        level = 1 if "level" in self._faults else LEVELS.newest
        await cluster.until(lambda: all(one.node.machine.cluster and one.node.level == level for one in cluster))
        await self._skip_without_faults()
        self.add("stop", self._deploy, _MEAN_SECONDS)
        self.add("snapshot", self._snapshot, _MEAN_SECONDS)
        self.add("members", self._join, _MEAN_SECONDS)
        self.add("level", self._raise_protocol_version, _MEAN_SECONDS)
        self.begin(self._faults, mean_seconds={"pause": 1.0, "cut": 1.5})
        if "crash" in self._faults:
            self.repeat(self._crash_during_a_skip, _MEAN_SECONDS)
        for _ in range(2):
            self.repeat(self._revive, _MEAN_SECONDS)
        for _ in range(3):
            self.repeat(self._call, 0.15)
        await asyncio.sleep(_SECONDS)
        await self.end()
        await self._correct_and_compare(_program(frozenset({_BESIDE_READS})))
        await self._fail_beside_reads()
        if {"crash", "power"} & set(self._faults):
            await self._crash_all_after_an_answer()
        await self._correct_and_compare(_program(_CORRECT))

    def _random_program(self, *, always_fails: bool = False) -> Service:
        if not self._is_mixed:
            return _program(frozenset({_EVERYWHERE}))
        failing = {kind for kind in _KINDS if self._random.random() < (0.8 if kind == _EVERYWHERE else 0.4)}
        return _program(frozenset(failing | ({_EVERYWHERE} if always_fails else set())))

    # -- calls

    async def _skip_without_faults(self) -> None:
        """Check that, without faults, a command that fails on all members is skipped within a few round trips."""
        node, number = self._cluster[1], next(self._numbers)
        if node.node.level == 1:
            return
        with suppress(HostError, TimeoutError):
            async with asyncio.timeout(_SKIP_SECONDS):
                await self._pay(node, _ledger(node.service), number, _EVERYWHERE)
        if number not in self._skipped or any(one.failure for one in self._cluster):
            self._checker.report("P28", f"call {number} has failed on all members, and was not skipped in time")

    async def _call(self) -> None:
        node = self._random.choice(list(self._cluster))
        ledger, kind = _ledger(node.service), self._random.choice((0, 0, 0, 0, 0, _EVERYWHERE, *_KINDS))
        with suppress(HostError):
            if self._random.random() < 0.2:
                async with self._cluster.client(node.service, seconds=3.0) as client:
                    await self._pay(client, ledger, next(self._numbers), kind)
            elif self._random.random() < 0.7:
                await self._pay(node, ledger, next(self._numbers), kind)
            else:
                self._check_ledger(node, await node.call(ledger.read))

    async def _pay(self, caller: AsyncStore, ledger: Any, number: int, kind: int) -> None:
        try:
            await caller.call(ledger.pay, number, kind)
        except CommandError:
            self._checker.note(f"skipped {number}", "commands skipped")
            self._skipped.add(number)
        else:
            self._checker.note(f"paid {number}")
            self._applied.add(number)

    def _check_ledger(self, node: ClusterNode, calls: list[int]) -> None:
        if calls[1::2] != [-number for number in calls[::2]]:
            self._checker.report("P26", f"node {node.id} has a part of a call: {calls}")
        self._applied.update(calls[::2])
        if both := sorted(self._applied & self._skipped):
            self._checker.report("P26", f"the calls {both} were reported as skipped, and were applied")

    # -- faults

    def nodes(self) -> list[ClusterNode]:
        return list(self._cluster)

    def weight(self, node: ClusterNode) -> int:
        """Make faults prefer a node on which a failed command awaits the decision whether to skip it."""
        return 4 if _awaits_decision(node) else 1

    def check(self, node: ClusterNode) -> None:
        """Raise the error that stopped the node, unless it is the expected `PlantedError`."""
        if not isinstance(node.failure, PlantedError):
            super().check(node)

    async def restart(self, node: ClusterNode) -> None:
        """Restart the node after a delay, half of the time with a newly chosen random program."""
        await self.wait(0.5)
        await self._start(node, self._random_program() if self._random.random() < 0.5 else node.service)

    async def _with_some_node(self, what: str, work: Callable[[ClusterNode], Awaitable[object]]) -> None:
        if not self.free_nodes():  # All nodes may have stopped permanently, so do not wait for a free node.
            return
        async with self.take() as node:
            point = "faults while a command waits for its verdict" if _awaits_decision(node) else ""
            self._checker.note(f"{what} {node.id}", point)
            with suppress(HostError):
                await work(node)

    async def _start(self, node: ClusterNode, service: Service) -> None:
        try:
            await node.restart(service)
        except PlantedError:
            self._checker.note(f"no start {node.id}")

    async def _crash_during_a_skip(self) -> None:
        """Kill a node while it is skipping a failed command, or after a second without a skip.

        Randomly timed crashes rarely hit a skip.
        """

        async def crash(node: ClusterNode) -> None:
            for _ in range(500):
                if self.is_over() or _awaits_decision(node):
                    break
                await asyncio.sleep(0.002)
            await asyncio.sleep(self._random.choice((0.0, 0.002, 0.02, 0.06)) * self._random.random())
            node.kill(loses_power=self._random.random() < 0.6)
            await self.restart(node)

        await self._with_some_node("crash", crash)

    async def _deploy(self) -> None:
        async def deploy(node: ClusterNode) -> None:
            await node.stop()
            await self._start(node, self._random_program())

        await self._with_some_node("deploy", deploy)

    async def _snapshot(self) -> None:
        await self._with_some_node("snapshot", lambda node: node.run(node.node.group.snapshot(seconds=0.5)))

    async def _raise_protocol_version(self) -> None:
        await self._with_some_node("upgrade", lambda node: node.upgrade())

    async def _join(self) -> None:
        """Add one node, whose program is correct, if the cluster has one or three nodes."""
        cluster = self._cluster
        if len(cluster) in (1, 3):
            id, addresses = len(cluster) + 1, [one.settings.listen for one in cluster]
            node = cluster._nodes[id] = ClusterNode(cluster, _program(_CORRECT), cluster._settings(id, join=addresses))
            self.reserve(node)
            self._checker.note(f"join {id}")
            await node.restart()
            self.release(node)

    async def _revive(self) -> None:
        """Restart stopped nodes, usually with the correct program."""
        for node in self._cluster:
            if not self.is_busy(node) and (not node.is_up or self._has_stopped(node)):
                self.reserve(node)
                await self._start(node, node.service if self._random.random() < 0.2 else _program(_CORRECT))
                if node.is_up and self._random.random() < 0.7:
                    # once a snapshot covers the failing command, the bug can be deployed again
                    with suppress(HostError):
                        await node.run(node.node.group.snapshot(seconds=0.5))
                        await self._start(node, self._random_program(always_fails=True))
                self.release(node)

    def _has_stopped(self, node: ClusterNode) -> bool:
        self.check(node)
        if node.failure is not None:
            self._checker.note(f"stopped {node.id}", "nodes stopped by a command that could not be skipped")
        return node.failure is not None

    # -- the end

    async def _fail_beside_reads(self) -> None:
        """Make a few calls that fail on all members, while reading concurrently through every read API."""
        cluster = self._cluster
        ledger = _ledger(cluster[1].service)
        leader = next((node for node in cluster if node.node.group.leader == node.id), cluster[1])

        async def soon(work: Callable[[ClusterNode], Awaitable[object]], seconds: float = _LOAD_SECONDS) -> None:
            await asyncio.sleep(self._random.random() * seconds)
            with suppress(HostError, TimeoutError):
                async with asyncio.timeout(2 * _SKIP_SECONDS):
                    await work(self._random.choice([*cluster, leader, leader]))

        async def pay(node: ClusterNode) -> None:
            await self._pay(node, ledger, next(self._numbers), _BESIDE_READS)

        async def write_large(node: ClusterNode) -> None:
            await node.kv.set("large", bytes(_LARGE_BYTES))

        async def pay_after_a_large_entry(_: ClusterNode) -> None:
            """Submit a failing call behind a large entry, which is applied alone, so that reads can run in between."""
            await asyncio.gather(soon(write_large, 0.0), soon(pay, _STUTTER_SECONDS / 10))

        async def read(node: ClusterNode) -> None:
            self._check_ledger(node, await self._read_in_some_way(node, client, ledger))

        async with cluster.client(seconds=_SKIP_SECONDS) as client:
            with suppress(HostError):
                await client.call(ledger.read)  # Connect the client in advance.
            works = [pay, pay_after_a_large_entry] * 2 + [read] * 40
            await asyncio.gather(self._stutter(leader), *map(soon, works))

    async def _stutter(self, node: ClusterNode) -> None:
        """Pause a node repeatedly, as load would, so that it admits a read and applies a call in the same step."""
        end = asyncio.get_running_loop().time() + 1.5 * _LOAD_SECONDS
        while "pause" in self._faults and asyncio.get_running_loop().time() < end:
            node.pause()
            await asyncio.sleep(self._random.uniform(0.5, 1.0) * _STUTTER_SECONDS)
            node.resume()
            await asyncio.sleep(_STUTTER_SECONDS / 25)

    async def _read_in_some_way(self, node: ClusterNode, client: AsyncStore, ledger: Any) -> list[int]:
        async def look_after(wait: Callable[[], Awaitable[object]]) -> list[int]:
            await wait()
            try:
                return list(node.state(ledger).calls)
            except HostError as error:
                self._checker.report("P26", f"node {node.id} has let a reader in, and says: {error}")
                return []

        way = self._random.choice(("node", "client", "client", "read", "changed", "stale"))
        if way == "stale":
            return list(node.state(ledger).calls)
        if way == "read":
            return await node.run(look_after(node.node.group.read))
        if way == "changed":
            return await node.run(look_after(node.node.changed))
        calls: list[int] = await (node if way == "node" else client).call(ledger.read)
        return calls

    async def _crash_all_after_an_answer(self) -> None:
        """Kill all members before they persist that a call is committed, then start a program that fails on the
        call.
        """
        cluster, random = self._cluster, self._random
        node, number = random.choice(list(cluster)), next(self._numbers)
        with suppress(HostError):
            await self._pay(node, _ledger(node.service), number, _BEFORE_BLACKOUT)
        await asyncio.sleep(random.choice((0.0, 0.0, _BLACKOUT_SECONDS)) * random.random())
        self._checker.note("blackout", "crashes of all members just after an answer" if number in self._applied else "")
        for node in cluster:
            self._has_stopped(node)
            node.kill(loses_power="power" in self._faults)
        for node in cluster:
            await self._start(node, _program(frozenset({_BESIDE_READS, _BEFORE_BLACKOUT})))
        await asyncio.sleep(3 * _SKIP_SECONDS)  # Leave time for an election and for a wrongful skip.

    async def _correct_and_compare(self, correct: Service) -> None:
        """Restart all members with a program that can apply every call made so far, and compare their states."""
        cluster = self._cluster
        for node in cluster:
            self._has_stopped(node)
            self._check_differences(node)
            await node.restart(correct)
        states: list[list[int]] = []
        try:
            async with asyncio.timeout(_HEALING_SECONDS):
                while not states:
                    with suppress(HostError):
                        await cluster[1].call(_ledger(correct).pay, next(self._numbers), 0)
                        states = [await node.call(_ledger(correct).read) for node in cluster]
                    await asyncio.sleep(0.1)
        except TimeoutError:
            why = {node.id: node.node.group.why_unfit() for node in cluster}
            self._checker.report("P28", f"all programs are corrected, and the service does not answer: {why}")
        known = set(self._applied)
        for node, calls in zip(cluster, states, strict=False):
            if lost := sorted(known - set(calls)):
                self._checker.report("P25", f"node {node.id} lacks the calls {lost}, which were applied")
            self._check_ledger(node, calls)
            # one list may be longer, by a late call
            if any(one != other for one, other in zip(calls, states[0], strict=False)):
                self._checker.report("P27", f"node {node.id} has {calls}, and node 1 {states[0]}")

    def _check_differences(self, node: ClusterNode) -> None:
        if node.is_up and (differing := node.node.group.status().differing):
            self._checker.report("P27", f"the state of node {node.id} differs from that of {sorted(differing)}")
