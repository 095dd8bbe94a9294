"""The lock example: the log alone decides who holds a lock, and leader changes never shorten a lease."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from random import Random
from subprocess import Popen
from typing import cast

import pytest
from service_processes import Servers
from virtual_cluster import NAME, Cluster, Node, simulate

from examples.lock.client import LockClient
from examples.lock.server import STEP, Locks, clock_of
from pyraft.host import NotServedError, Request


class LockCluster(Cluster):
    """Members in virtual time, each with a clock that puts steps of a second into the log."""

    @classmethod
    async def open(cls) -> LockCluster:
        return await super().open(make_machine=lambda _: Locks())

    async def start(self, id: int) -> Node:
        """Start a node, and let its clock hear who leads."""
        node = await super().start(id)
        clock = clock_of(node.host, NAME, self.locks(node))
        for event in ("leader_started", "leader_stopped"):
            setattr(node.events, event, getattr(clock, event))
        return node

    @staticmethod
    def locks(node: Node) -> Locks:
        """The state of one member."""
        return cast(Locks, node.notebook)

    async def wait_for_lock(self, owner: str) -> int:
        """Ask for the lock until it is free; return the token."""
        while True:
            token = int(await (await self.leader()).group.propose(f"lock a {owner} 5".encode()))
            if token:
                return token
            await asyncio.sleep(0.05)


def now() -> float:
    return asyncio.get_running_loop().time()


@pytest.mark.slow
def test_lock_passes_to_the_next_owner_only_after_its_lease_expires() -> None:
    async def scenario() -> None:
        cluster = await LockCluster.open()
        begin = now()
        first = await cluster.wait_for_lock("one")
        held_since = now()
        second = await cluster.wait_for_lock("two")
        assert second > first
        assert now() - begin >= 5
        assert now() - held_since <= 7
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.3, 0.95, 2.5, 4.9])
def test_lock_lease_runs_its_full_time_across_a_leader_crash(seconds: float) -> None:
    """A client takes a lock with a 5 s lease, and then the Raft leader crashes. Only a leader counts leases down, so
    the election may lengthen the lease. A second client must get the lock, but no earlier than 5 s after the first
    asked for it.
    """

    async def scenario() -> None:
        cluster = await LockCluster.open()
        leader = await cluster.leader()
        begin = now()
        assert await leader.group.propose(b"lock a one 5") == b"1"
        await asyncio.sleep(seconds)
        await cluster.crash(leader.id)
        await cluster.wait_for_lock("two")
        assert 5 <= now() - begin <= 12
        await cluster.start(leader.id)
        await cluster.until(lambda: len({str(cluster.locks(node).held) for node in cluster.nodes.values()}) == 1)
        (held,) = cluster.locks(cluster.nodes[leader.id]).held.values()
        assert held.owner == "two", "who saw all of it long afterwards comes to the same result"
        await cluster.end()

    simulate(scenario())


def test_deposed_leader_cannot_shorten_a_lock_lease() -> None:
    """A leader counts a lock's lease down by proposing one entry per second. It is cut off and keeps proposing such
    entries, while a new leader takes over the countdown. The partition then heals. The old leader's proposals must not
    count as well, or the lease would expire early.
    """

    async def scenario() -> None:
        cluster = await LockCluster.open()
        old = await cluster.leader()
        assert await old.group.propose(b"lock a one 20") == b"1"
        cluster.cut = {old.id}
        new = await cluster.leader()
        await asyncio.sleep(5)
        left = cluster.locks(new).held["a"].steps_left
        await cluster.until(lambda: cluster.locks(new).held["a"].steps_left == left - 1)
        cluster.cut = set()
        await asyncio.sleep(0.8)
        assert cluster.locks(new).held["a"].steps_left == left - 1
        await cluster.end()

    simulate(scenario())


@pytest.mark.long
@pytest.mark.histories
@pytest.mark.parametrize("seed", range(8))
def test_lock_leases_never_overlap_under_random_partitions_and_crashes(seed: int) -> None:
    """Three clients compete for a lock with a 3 s lease and never release it, while nodes are partitioned and crash.

    Each client assumes that it holds the lock from the grant until 3 s after its request. No two such periods may
    overlap.
    """

    async def own(cluster: LockCluster, owner: str, leases: list[tuple[float, float]]) -> None:
        rng = Random(f"{seed}{owner}")
        while True:
            node = rng.choice(list(cluster.nodes.values()))
            asked_at = now()
            with suppress(NotServedError):
                reply = await node.group.propose(f"lock a {owner} 3".encode())
                if reply != b"0" and now() < asked_at + 3:
                    leases.append((now(), asked_at + 3))
            await asyncio.sleep(rng.random() / 2)

    async def scenario() -> None:
        cluster, rng = await LockCluster.open(), Random(seed)
        leases: list[tuple[float, float]] = []
        owners = [asyncio.create_task(own(cluster, owner, leases)) for owner in ("one", "two", "three")]
        for _ in range(12):
            await asyncio.sleep(4 * rng.random())
            victim = rng.choice(list(cluster.nodes))
            if rng.random() < 0.5:
                cluster.cut = {victim}
                await asyncio.sleep(4 * rng.random())
                cluster.cut = set()
            else:
                await cluster.crash(victim)
                await asyncio.sleep(2 * rng.random())
                await cluster.start(victim)
        await asyncio.sleep(20)
        for task in owners:
            task.cancel()
        assert len(leases) > 4
        assert all(end <= begin for (_, end), (begin, _) in pairwise(leases))
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_log_does_not_grow_while_no_lock_is_held() -> None:
    async def scenario() -> None:
        cluster = await LockCluster.open()
        leader = await cluster.leader()
        await leader.group.propose(b"lock a one 2")
        await asyncio.sleep(5)
        before = leader.group.status().core.last_index
        await asyncio.sleep(100)
        assert leader.group.status().core.last_index == before
        await cluster.end()

    simulate(scenario())


def play(locks: Locks, *requests: bytes) -> list[bytes]:
    return locks.apply([Request(index, 1, request) for index, request in enumerate(requests, 1)])


def test_renew_and_unlock_succeed_only_with_the_current_holders_token() -> None:
    locks = Locks()
    assert play(locks, b"lock a one 1", b"lock a two 1", b"lock b two 1") == [b"1", b"0", b"2"]
    assert play(locks, STEP, b"renew a 1 1", STEP) == [b"", b"1", b""]
    assert locks.answer(b"b") == b"", "it was not renewed"
    assert locks.answer(b"a") == b"one"
    assert play(locks, b"unlock a 1", b"lock a two 1") == [b"1", b"3"]
    assert play(locks, b"unlock a 1", b"renew a 1 1", b"unlock b 2") == [b"0", b"0", b"0"]


def test_a_snapshot_keeps_locks_and_tokens() -> None:
    locks, copy = Locks(), Locks()
    play(locks, b"lock a one 1", b"lock b two 3", b"unlock a 1")
    encode = locks.capture()
    play(locks, b"unlock b 2")
    copy.install(encode())
    assert play(copy, b"lock b one 1", b"lock a one 1") == [b"0", b"3"]


@pytest.mark.parametrize(
    "request_",
    [b"", b"lock a one", b"lock a one 0", b"lock a one 1e9", b"lock a one 86401", b"lock \xff one 1", b"step"],
)
def test_malformed_request_gets_a_usage_reply_and_takes_no_lock(request_: bytes) -> None:
    locks = Locks()
    (reply,) = play(locks, request_)
    assert reply.startswith(b"expected lock NAME OWNER STEPS")
    assert not locks.held


@pytest.mark.long
def test_lock_is_renewed_while_its_holder_lives_and_passes_on_when_the_holder_is_killed(tmp_path: Path) -> None:
    """A process that holds a lock is killed together with the Raft leader.

    It never unlocks, so another client can get the lock only when its lease expires under a new leader.
    """

    async def hold_long(servers: Servers) -> int:
        client = LockClient(list(servers.clients.values()))
        async with client.locked("a", "one", 2) as lock:
            await asyncio.sleep(4)
            assert lock.is_held, "it was renewed"
            assert await client.try_lock("a", "two", 2) is None
        client.close()
        return lock.token

    async def scenario(servers: Servers) -> None:
        token = await hold_long(servers)
        with servers.client("run", "--seconds", "2", "a", "sh", "-c", "echo $LOCK_TOKEN; exec sleep 3") as holder:
            assert holder.stdout is not None
            second = int(await asyncio.to_thread(holder.stdout.readline))
            servers.kill(await servers.leader())
            holder.kill()
        client = LockClient(list(servers.clients.values()))
        async with client.locked("a", "three", 2) as lock:
            assert token < second < lock.token
        client.close()
        with servers.client("run", "--seconds", "2", "a", "sh", "-c", "echo; exec sleep 600") as holder:
            assert holder.stdout is not None
            await asyncio.to_thread(holder.stdout.readline)
            servers.kill(await servers.leader())
            assert await asyncio.to_thread(holder.wait, 60) != 0, "no quorum renews its lease: the command is ended"

    with Servers("examples.lock", tmp_path) as servers:
        asyncio.run(scenario(servers))


@pytest.mark.long
@pytest.mark.posix
def test_no_child_of_the_command_outlives_its_lock(tmp_path: Path) -> None:
    """The child inherits the output of `run`, so that pipe ends only with the child."""

    def code_after(script: str, end: Callable[[Popen[str]], object]) -> int:
        with servers.client("run", "--seconds", "4", "a", "sh", "-c", script) as holder:
            assert holder.stdout is not None
            assert holder.stdout.readline() == "begun\n"
            end(holder)
            holder.communicate(timeout=60)
        return holder.returncode

    waits = "sleep 100 & echo begun; wait"
    with Servers("examples.lock", tmp_path) as servers:
        assert code_after("sleep 100 & echo begun; exit 3", lambda _: None) == 3
        assert code_after(waits, Popen.terminate) == 128 + signal.SIGTERM
        assert code_after(waits, Popen.kill) == -signal.SIGKILL
        assert code_after(waits, lambda _: [servers.kill(id) for id in (1, 2)]) != 0
