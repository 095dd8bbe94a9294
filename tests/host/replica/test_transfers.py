"""Leadership transfers by the host: retries with backoff, the choice of a target, and timeouts."""

import asyncio
from itertools import pairwise

import pytest
from virtual_hosts import Hosts, play

from pyraft.host import ChangeRefusedError, NotServedError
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


@pytest.mark.slow
def test_a_failed_leader_transfer_is_retried_with_exponential_backoff():
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        tried = lose_invitations(hosts)
        await hosts.on(1, hosts.group(1).change(remove=[1], wait=False))
        await asyncio.sleep(40)
        pauses = [later - earlier for (earlier, _), (later, _) in pairwise(tried)]
        assert pauses == pytest.approx([2, 4, 8, 16], abs=0.5)

    play(scenario, size=2)


def test_successful_leader_transfers_add_no_backoff_to_the_next_drain():
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        for _ in range(4):
            await hosts.lead(1)
            await asyncio.sleep(0.3)
            assert await hosts.on(1, hosts.hosts[1].drain(seconds=0.5)) == []
            hosts.hosts[1].end_drain()

    play(scenario, size=2)


@pytest.mark.slow
def test_an_explicit_transfer_ignores_the_backoff():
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


async def lead_until_quorum_check(hosts: Hosts) -> None:
    """Start the nodes, and return when the quorum check of leader 1 has just marked all followers as silent."""
    await hosts.start_all("main")
    await hosts.lead(1)
    await asyncio.sleep(1)
    hosts.latency = 0.02
    async with asyncio.timeout(2):
        while any(hosts.group(1).status().core.progress[id].recent_active for id in (2, 3)):
            await asyncio.sleep(0.005)


@pytest.mark.parametrize("seconds", [2.0, None])
def test_a_transfer_without_a_target_succeeds_just_after_a_quorum_check(seconds):
    async def scenario(hosts: Hosts) -> None:
        await lead_until_quorum_check(hosts)
        assert await hosts.on(1, hosts.group(1).transfer(seconds=seconds)) in (2, 3)

    play(scenario)


@pytest.mark.parametrize("how", ["drain", "remove"])
def test_a_drained_or_removed_leader_hands_over_just_after_a_quorum_check(how):
    async def scenario(hosts: Hosts) -> None:
        await lead_until_quorum_check(hosts)
        term, group = hosts.group(1).term, hosts.group(1)
        await hosts.on(1, hosts.hosts[1].drain(seconds=1) if how == "drain" else group.change(remove=[1], wait=False))
        await hosts.until(lambda: hosts.group(2).leader in (2, 3), 0.9)
        assert hosts.group(2).term == term + 1

    play(scenario)


@pytest.mark.parametrize(("seconds", "waited"), [(2.0, 0.5), (0.2, 0.2)])
def test_a_transfer_is_refused_if_no_voter_answers_in_time(seconds, waited):
    async def scenario(hosts: Hosts) -> None:
        await lead_until_quorum_check(hosts)
        hosts.cut_off(1)
        began = hosts.loop.time()
        with pytest.raises(ChangeRefusedError, match="no other voter that answers"):
            await hosts.on(1, hosts.group(1).transfer(seconds=seconds))
        assert hosts.loop.time() - began == pytest.approx(waited, abs=0.01)

    play(scenario)


@pytest.mark.parametrize("to", [0, 2])
def test_the_transfer_timeout_includes_the_search_for_a_target(to):
    async def scenario(hosts: Hosts) -> None:
        await lead_until_quorum_check(hosts)
        lose_invitations(hosts)
        began = hosts.loop.time()
        with pytest.raises(NotServedError, match="does not lead yet"):
            await hosts.on(1, hosts.group(1).transfer(to, seconds=0.6))
        assert hosts.loop.time() - began == pytest.approx(0.6, abs=0.01)

    play(scenario)


def test_pending_leader_transfer_raises_not_served_error_when_the_host_closes():
    async def scenario(hosts: Hosts) -> None:
        await lead_until_quorum_check(hosts)
        hosts.cut_off(1)
        transfer = hosts.on(1, hosts.group(1).transfer())
        await asyncio.sleep(0.1)
        await hosts.on(1, hosts.hosts[1].close())
        with pytest.raises(NotServedError, match="shutting down") as raised:
            await transfer
        assert not raised.value.may_still_happen

    play(scenario)
