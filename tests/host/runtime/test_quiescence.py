"""Quiesced groups: they send no heartbeats, and wake up for a request or when their leader is lost."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from real_hosts import QUICK, TICK, Cluster, cluster, run
from virtual_hosts import Hosts, play
from waiting import until

from pyraft.host import GroupOptions, NotLeaderError
from pyraft.host.runtime.quiescence import ASK, QUIESCED, WAKE

SOON = replace(QUICK, idle_ticks=5)


@asynccontextmanager
async def quiesced_cluster(directory: Path, *names: str, size: int = 3) -> AsyncIterator[Cluster]:
    """A cluster whose groups have quiesced on all members."""
    async with cluster(directory, size=size) as nodes:
        for name in names:
            await asyncio.gather(*(nodes.open_group(id, name, options=SOON) for id in nodes.hosts))
            await nodes.group(1, name).propose(b"first")
        await until(lambda: all(is_quiesced(nodes, name) for name in names))
        yield nodes


def is_quiesced(nodes: Cluster, name: str = "main") -> bool:
    return all(group.driver.is_resting for group in nodes.groups(name).values())


def test_quiescent_group_sends_no_raft_messages() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", "other")
        groups = [group for host in hosts.hosts.values() for group in host.groups.values()]
        await hosts.propose(1)
        await hosts.until(lambda: all(group.driver.is_resting for group in groups))
        await asyncio.sleep(0.5)
        before = {id: host.figures() for id, host in hosts.hosts.items()}
        await asyncio.sleep(2)
        for id, host in hosts.hosts.items():
            after = host.figures()
            assert after["sent_messages"] == before[id]["sent_messages"]
            beats = after["sent_notes"] - before[id]["sent_notes"]
            ticks = after["ticks"] - before[id]["ticks"] + 1  # one may have been under way
            assert beats <= 2 * ticks, "one for both groups to each node"
        assert all(group.driver.is_resting for group in groups)

    # Use virtual time, because on a real clock a process that stalls for a few ticks wakes its groups.
    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_quiescent_group_serves_without_an_election_and_quiesces_again(tmp_path: Path, size: int) -> None:
    async def scenario() -> None:
        async with quiesced_cluster(tmp_path, "main", size=size) as nodes:
            for id, group in nodes.groups().items():
                term = group.term
                assert await group.propose(b"from %d" % id)
                await group.read()
                assert not group.driver.is_resting
                assert group.term == term, "no election was needed"
                await until(lambda: is_quiesced(nodes))
            assert len({tuple(nodes.notebooks[id, "main"].lines) for id in nodes.hosts}) == 1

    run(scenario())


@pytest.mark.slow
def test_leader_that_gets_a_request_while_quiescing_stays_awake(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path) as nodes:
            await asyncio.gather(*(nodes.open_group(id, options=SOON) for id in nodes.hosts))
            await nodes.group(1).propose(b"first")
            leader = await nodes.leader()
            group, quiescence = nodes.group(leader), nodes.hosts[leader]._routing.quiescence
            take_note, confirmed = quiescence.take_note, []

            def ask_first(sender: int, kind: int, data: bytes) -> None:
                if kind == QUIESCED:
                    group.submit(b"second")
                take_note(sender, kind, data)
                if kind == QUIESCED:
                    confirmed.append(group.driver.is_resting)

            quiescence.take_note = ask_first  # type: ignore[method-assign]
            await until(lambda: len(confirmed) > 1)
            assert confirmed[:2] == [False, False]

    run(scenario())


@pytest.mark.slow
def test_quiescent_followers_replace_a_stopped_leader(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with quiesced_cluster(tmp_path, "main") as nodes:
            before = await nodes.leader()
            await nodes.stop(before)
            assert await nodes.leader() != before

    run(scenario())


@pytest.mark.slow
def test_quiescent_followers_replace_a_leader_whose_host_hangs(tmp_path: Path) -> None:
    """An idle group stops its Raft heartbeats, and relies on heartbeats between hosts. If the leader's host stops
    sending those, the followers must elect a new leader although their connections to it stay open.
    """

    async def scenario() -> None:
        async with quiesced_cluster(tmp_path, "main") as nodes:
            before = await nodes.leader()
            host = nodes.hosts[before]
            host._routing.quiescence.tick = host._clock._tick = lambda *_: None  # type: ignore[method-assign]
            others = [group for id, group in nodes.groups().items() if id != before]
            await until(lambda: any(group.leader not in (0, before) for group in others))

    run(scenario())


async def one_leads_both(nodes: Cluster) -> int:
    """Let the leader of `main` lead `other` too; return it when both have quiesced."""
    leader = await nodes.leader()
    await nodes.group(leader, "other").transfer(leader)
    await until(lambda: is_quiesced(nodes, "other") and is_quiesced(nodes))
    return leader


@pytest.mark.slow
def test_quiescent_followers_replace_a_leader_that_closes_the_group(tmp_path: Path) -> None:
    """One host leads two idle groups, which rely on a shared heartbeat between hosts instead of Raft heartbeats. When
    the host closes one group, that group's followers must elect a new leader although the shared heartbeat continues.
    """

    async def scenario() -> None:
        async with quiesced_cluster(tmp_path, "main", "other") as nodes:
            before = await one_leads_both(nodes)
            await nodes.hosts[before].close_group("main")
            await until(lambda: all(group.leader not in (0, before) for group in nodes.groups().values()))
            assert is_quiesced(nodes, "other")

    run(scenario())


@pytest.mark.slow
def test_followers_replace_a_leader_that_closes_the_group_while_quiescing(tmp_path: Path) -> None:
    """The leader of an idle group wants to pause its heartbeats, so it asks its followers to stop their election
    timers. They stop them and send acknowledgements. The leader shuts down its replica before it has handled those
    acknowledgements. The followers must still elect a new leader.
    """

    async def scenario() -> None:
        async with quiesced_cluster(tmp_path, "main", "other") as nodes:
            before = await one_leads_both(nodes)
            quiescence = nodes.hosts[before]._routing.quiescence
            take_note = quiescence.take_note
            late: list[int] = []
            closing: list[asyncio.Future[None]] = []

            def lose(sender: int, kind: int, data: bytes) -> None:
                if kind != QUIESCED:
                    take_note(sender, kind, data)
                    return
                late.append(sender)
                if len(late) == 2:
                    closing.append(asyncio.ensure_future(nodes.hosts[before].close_group("main")))

            quiescence.take_note = lose  # type: ignore[method-assign]
            await nodes.group(before).propose(b"second")
            await until(lambda: bool(closing) and closing[0].done())
            await until(lambda: all(group.leader not in (0, before) for group in nodes.groups().values()))

    run(scenario())


@pytest.mark.long
@pytest.mark.parametrize(
    "options",
    [
        replace(SOON, idle_ticks=0),
        replace(SOON, promise_lease=True),
        replace(SOON, promise_lease=True, lease_reads=True),
    ],
    ids=["switched off", "with promises", "with leases"],
)
def test_groups_with_leases_or_zero_idle_ticks_never_quiesce(tmp_path: Path, options: GroupOptions) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path) as nodes:
            await asyncio.gather(*(nodes.open_group(id, options=options) for id in nodes.hosts))
            await nodes.group(1).propose(b"first")
            await asyncio.sleep(40 * TICK)
            assert not any(group.driver.is_resting for group in nodes.groups().values())

    run(scenario())


@pytest.mark.slow
def test_follower_quiesces_only_if_it_is_caught_up_and_asked_by_its_current_leader(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path) as nodes:
            await asyncio.gather(*(nodes.open_group(id, options=replace(SOON, idle_ticks=10**6)) for id in nodes.hosts))
            await nodes.group(1).propose(b"first")
            leader = await nodes.leader()
            follower = nodes.group(leader % 3 + 1)
            await until(lambda: follower.driver.is_idle(nodes.group(leader).status().applied))
            number, term, last = follower.driver.group, follower.term, follower.status().applied
            routing = nodes.hosts[leader % 3 + 1]._routing

            def is_taken(sender: int, *values: int) -> bool:
                routing.take_note(sender, ASK, b"".join(value.to_bytes(8) for value in values))
                return follower.driver.is_resting

            assert not is_taken(leader, number, term, last + 1), "an entry is missing here"
            assert not is_taken(leader, number, term + 1, last), "another term"
            assert not is_taken((leader + 1) % 3 + 1, number, term, last), "not the leader"
            assert not is_taken(leader, number + 1, term, last), "no such group"
            assert not is_taken(leader, number), "too short"
            routing.take_note(leader, QUIESCED, b"".join(value.to_bytes(8) for value in (number, term)))
            routing.take_note(leader, WAKE, (number + 1).to_bytes(8))
            routing._host.reason = "this node has failed"
            assert not is_taken(leader, number, term, last), "the host has failed"
            routing._host.reason = ""
            await until(lambda: is_taken(leader, number, term, follower.status().applied))

    run(scenario())


# -- a leader closes a quiesced group


async def quiesce_two_groups(hosts: Hosts) -> None:
    await hosts.start_all("main", "other")
    for name in ("main", "other"):
        await hosts.lead(1, name)
    await hosts.until(lambda: rests_everywhere(hosts, "main") and rests_everywhere(hosts, "other"))


def rests_everywhere(hosts: Hosts, name: str) -> bool:
    return all(host.groups[name].status().is_resting for host in hosts.hosts.values())


def lose_wakes(hosts: Hosts, id: int, seconds: float) -> None:
    transport, end = hosts.hosts[id]._transport, hosts.loop.time() + seconds
    send = transport.send_note

    def lossy(id: int, kind: int, data: bytes) -> None:
        if kind != WAKE or hosts.loop.time() > end:
            send(id, kind, data)

    transport.send_note = lossy  # type: ignore[method-assign]


@pytest.mark.parametrize("seconds", [0.05, 3.0], ids=["one note", "the answers to lists too"])
def test_quiescent_followers_replace_a_closed_leader_even_if_its_wake_up_message_is_lost(seconds: float) -> None:
    async def scenario(hosts: Hosts) -> None:
        await quiesce_two_groups(hosts)
        lose_wakes(hosts, 1, seconds)
        await hosts.on(1, hosts.hosts[1].close_group("main"))
        await hosts.until(lambda: hosts.group(2).leader in (2, 3))
        assert rests_everywhere(hosts, "other")

    play(scenario)


def test_quiescent_followers_elect_a_leader_after_a_follower_and_the_leader_close_within_a_tick() -> None:
    async def scenario(hosts: Hosts) -> None:
        await quiesce_two_groups(hosts)
        await hosts.on(2, hosts.hosts[2].close_group("main"))
        await asyncio.sleep(0.002)
        await hosts.on(1, hosts.hosts[1].close_group("main"))
        await hosts.until(lambda: hosts.group(3).leader in (3, 4, 5))

    play(scenario, size=5)


def test_redirecting_a_client_to_the_leader_wakes_a_quiescent_follower() -> None:
    async def scenario(hosts: Hosts) -> None:
        await quiesce_two_groups(hosts)
        lose_wakes(hosts, 1, 1000)
        await hosts.on(1, hosts.hosts[1].close_group("main"))
        await asyncio.sleep(3)
        assert hosts.group(2).status().is_resting
        with pytest.raises(NotLeaderError):
            await hosts.on(2, hosts.group(2).propose(b"x", forward=False))
        await hosts.until(lambda: hosts.group(2).leader in (2, 3))

    play(scenario)


def test_quiescent_followers_wake_at_once_when_their_leader_closes_the_group():
    async def scenario(hosts):
        await hosts.start_all("main", "other")
        for name in ("main", "other"):
            await hosts.lead(1, name)
        groups = [hosts.group(id, name) for id in (1, 2, 3) for name in ("main", "other")]
        await hosts.until(lambda: all(group.status().is_resting for group in groups))
        await hosts.on(1, hosts.hosts[1].close_group("main"))
        # Wait only briefly: after several ticks, the checksum in the host heartbeats would also wake the followers.
        await asyncio.sleep(5 * hosts.latency)
        assert [hosts.group(id).status().is_resting for id in (2, 3)] == [False, False]

    play(scenario)
