"""A quorum that runs and is connected serves: after removals elsewhere, lost notes, and a damaged snapshot."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from virtual_hosts import Hosts, address, play

from pyraft.host import GroupOptions, NotLeaderError
from pyraft.host.runtime.rest import BEAT, WAKE
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotStore
from raftpb.enums import MSG_APP, MSG_HEARTBEAT


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True], ids=["cut off", "down"])
def test_a_node_that_left_one_group_is_heard_in_another_that_it_joined_unseen(restarts: bool) -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("first")
        for id in hosts.founders:
            await hosts.open_group(id, "main", founders=[1, 2, 3])
        await hosts.lead(1, "first")
        await hosts.lead(1)
        await hosts.on(1, hosts.group(1, "first").change(remove=[4]))
        await hosts.read(2, "first")
        await hosts.on(2, hosts.group(2, "first").snapshot())
        await asyncio.sleep(35)
        (hosts.kill if restarts else hosts.cut_off)(2)
        await hosts.on(1, hosts.group(1).change(add={4: address(4)}, remove=[3]))
        hosts.kill(3)
        await asyncio.sleep(0.1)
        hosts.network.break_some(1.0)  # with all that was on its way to node 2
        hosts.kill(1)
        if restarts:
            await hosts.start(2, "first", "main")
        hosts.network.open(set(hosts.network.cut))
        assert await hosts.serves(4)

    play(scenario, size=4)


def test_a_node_that_left_all_groups_is_refused() -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main")
        await hosts.lead(1)
        hosts.kill(3)
        await hosts.on(1, hosts.group(1).change(remove=[3]))
        await asyncio.sleep(35)
        host = await hosts.start(3, "main")
        await hosts.until(lambda: "has been removed from the cluster" in (host.peers()[1].problem or ""))

    play(scenario)


async def at_rest(hosts: Hosts) -> None:
    await hosts.start_all("main", "other")
    for name in ("main", "other"):
        await hosts.lead(1, name)
    await hosts.until(lambda: rest(hosts, "main") and rest(hosts, "other"))


def rest(hosts: Hosts, name: str) -> bool:
    return all(host.groups[name].status().is_resting for host in hosts.hosts.values())


def lose_wakes(hosts: Hosts, id: int, seconds: float, *, is_old: bool = False) -> None:
    transport, end = hosts.hosts[id]._transport, hosts.loop.time() + seconds
    send = transport.send_note

    def lossy(id: int, kind: int, data: bytes) -> None:
        if kind != WAKE or hosts.loop.time() > end:
            send(id, kind, b"" if is_old and kind == BEAT else data)

    transport.send_note = lossy  # type: ignore[method-assign]


@pytest.mark.parametrize("seconds", [0.05, 3.0], ids=["one note", "the answers to lists too"])
def test_followers_at_rest_elect_though_they_are_not_told_that_the_leader_has_closed(seconds: float) -> None:
    async def scenario(hosts: Hosts) -> None:
        await at_rest(hosts)
        lose_wakes(hosts, 1, seconds)
        await hosts.on(1, hosts.hosts[1].close_group("main"))
        await hosts.until(lambda: hosts.group(2).leader in (2, 3))
        assert rest(hosts, "other")

    play(scenario)


def test_followers_at_rest_elect_when_a_follower_and_the_leader_close_within_a_tick() -> None:
    async def scenario(hosts: Hosts) -> None:
        await at_rest(hosts)
        await hosts.on(2, hosts.hosts[2].close_group("main"))
        await asyncio.sleep(0.002)
        await hosts.on(1, hosts.hosts[1].close_group("main"))
        await hosts.until(lambda: hosts.group(3).leader in (3, 4, 5))

    play(scenario, size=5)


def test_a_client_that_is_sent_to_the_leader_wakes_the_group() -> None:
    """Beats of an earlier release have no checksum."""

    async def scenario(hosts: Hosts) -> None:
        await at_rest(hosts)
        lose_wakes(hosts, 1, 1000, is_old=True)
        await hosts.on(1, hosts.hosts[1].close_group("main"))
        await asyncio.sleep(3)
        assert hosts.group(2).status().is_resting
        with pytest.raises(NotLeaderError):
            await hosts.on(2, hosts.group(2).propose(b"x", forward=False))
        await hosts.until(lambda: hosts.group(2).leader in (2, 3))

    play(scenario)


@pytest.mark.parametrize("options", [GroupOptions(), GroupOptions(lease_reads=True)], ids=["plain", "leases"])
def test_one_of_two_gets_its_state_from_the_other_that_has_not_heard_of_the_last_commit(
    options: GroupOptions, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", options=options)
        await hosts.lead(1)
        await hosts.propose(1, b"first")
        leader, known = hosts.hosts[1], hosts.group(1).status().applied
        send = leader.send

        def keep_the_commit(group: int, message: Any) -> None:
            if message.type not in (MSG_APP, MSG_HEARTBEAT) or message.commit <= known:
                send(group, message)

        leader.send = keep_the_commit  # type: ignore[method-assign]
        await hosts.propose(1, b"second")
        await hosts.on(1, hosts.group(1).snapshot())
        hosts.kill(1)
        assert hosts.notebooks[2, "main"].lines == [b"first"]

        def damaged_once(*_: object) -> None:
            monkeypatch.undo()
            raise SnapshotDamagedError("a block does not match its checksum")

        monkeypatch.setattr(SnapshotStore, "open", damaged_once)
        await asyncio.wait_for(hosts.start(1, "main", options=options), 30)
        assert await hosts.propose(1, b"third") == b"3"

    play(scenario, size=2)


def test_a_small_limit_for_requests_leaves_room_for_those_of_the_host():
    async def scenario(hosts):
        await hosts.start_all("main", options=GroupOptions(max_request_bytes=1))
        group = hosts.group(1)
        assert await hosts.on(1, group.register_client())
        assert (await hosts.on(1, group.change(remove=[3]))).voters == {1, 2}
        with pytest.raises(ValueError, match="the limit is 1"):
            await hosts.propose(1, b"xx")

    play(scenario)
