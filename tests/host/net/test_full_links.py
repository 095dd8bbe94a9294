"""Peer links whose send queues overflow."""

import asyncio

import pytest
from transport_hosts import Host, append, heartbeat, hosts, run, running, until
from virtual_hosts import play

from pyraft.host import GroupOptions, Limits

MIB = 2**20


@pytest.mark.slow
def test_a_follower_catches_up_near_link_speed_when_inflight_appends_exceed_the_send_queue():
    names = ["a", "b"]
    settings = {"options": GroupOptions(snapshot_bytes=2**40), "limits": Limits(queued_bytes=12 * MIB)}

    async def scenario(cluster):
        for id in cluster.founders:
            await cluster.start(id, *names, **settings)
        for name in names:
            await cluster.lead(1, name)
        cluster.kill(3)
        for name in names * 64:
            await cluster.propose(1, bytes(MIB // 4), name)
        cluster.network.bytes_per_second[3] = 4 * MIB  # The 32 MiB take eight seconds.
        await cluster.start(3, *names, **settings)
        await cluster.until(lambda: all(len(cluster.notebooks[3, name].lines) == 64 for name in names), seconds=11)

    play(scenario)


@pytest.mark.parametrize("message", [heartbeat(1, 2), append(1, 2, 1)], ids=["heartbeats", "appends"])
def test_burst_of_5000_messages_to_a_responsive_peer_arrives_without_drops(message):
    async def scenario():
        async with hosts(1, 2, limits=Limits()) as (one, two):
            for group in range(5000):
                one.send(group, message)
            assert one.transport.peers()[2].dropped == 0
            await until(lambda: len(two.received) == 5000)
            assert [group for group, _ in two.received] == list(range(5000))

    run(scenario())


def test_after_a_send_queue_overflow_a_groups_appends_are_dropped_until_the_peer_is_reported_unreachable():
    async def scenario():
        one, two = Host(1, Limits(queued_bytes=1000)), Host(2)
        large, small = append(1, 2, 600), append(1, 2, 1)
        async with running(one, two):
            one.meet(2, two.address)
            for message in (large, large, small, heartbeat(1, 2)):
                one.send(7, message)
            one.send(8, small)
            await asyncio.sleep(0)
            assert one.unreachable == []
            await until(lambda: one.unreachable == [(7, 2)])
            one.send(7, large)
            await until(lambda: len(two.received) >= 4)
            assert two.received == [(7, large), (7, heartbeat(1, 2)), (8, small), (7, large)]

    run(scenario())


def test_messages_lost_to_a_full_send_queue_are_reported_even_if_their_peer_is_removed_right_after():
    async def scenario():
        one, two = Host(1, Limits(queued_messages=1)), Host(2)
        async with running(one, two):
            one.meet(2, two.address)
            one.send(7, append(1, 2, 1))
            one.send(8, append(1, 2, 1))
            one.transport.forget_peer(2)
            await until(lambda: sorted(one.unreachable) == [(7, 2), (8, 2)])

    run(scenario())
