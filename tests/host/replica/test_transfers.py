"""Transfers of the leadership have one order of reasons, and one back-off."""

import asyncio
from itertools import pairwise

import pytest
from virtual_hosts import Hosts, play

from raftpb import MessageType


def lose_invitations(hosts: Hosts) -> list[tuple[float, int]]:
    """Let no transfer of node 1 succeed; return when each was tried, and to whom."""
    transport, tried = hosts.hosts[1]._transport, []
    send = transport.send

    def lose(group, founding, message, *more):
        if message.type is not MessageType.MsgTimeoutNow:
            send(group, founding, message, *more)
        elif not tried or hosts.loop.now - tried[-1][0] > 1.05 or tried[-1][1] != message.to:
            tried.append((hosts.loop.now, message.to))

    transport.send = lose
    return tried


def test_a_transfer_that_fails_is_repeated_later_and_later():
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        tried = lose_invitations(hosts)
        await hosts.on(1, hosts.group(1).change(remove=[1], wait=False))
        await asyncio.sleep(40)
        pauses = [later - earlier for (earlier, _), (later, _) in pairwise(tried)]
        assert pauses == pytest.approx([2, 4, 8, 16], abs=0.5)

    play(scenario, size=2)


def test_a_leader_that_must_go_does_not_wait_for_transfers_that_have_succeeded():
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        for _ in range(4):
            await hosts.lead(1)
            await asyncio.sleep(0.3)
            assert await hosts.on(1, hosts.hosts[1].drain(seconds=0.5)) == []
            hosts.hosts[1].end_drain()

    play(scenario, size=2)


def test_an_operator_does_not_wait_for_the_back_off():
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        tried = lose_invitations(hosts)
        await hosts.on(1, hosts.group(1).change(priorities={2: 1}))
        await hosts.until(lambda: len(tried) == 3, 60)
        await asyncio.sleep(1.5)
        del hosts.hosts[1]._transport.send
        assert await hosts.on(1, hosts.group(1).transfer(2, seconds=0.1)) == 2

    play(scenario)
