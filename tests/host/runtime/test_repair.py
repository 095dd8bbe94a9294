"""Repairing a member's lost state: the member fetches it from another member, and the wait for it can be ended."""

import asyncio
from typing import Any

import pytest
from virtual_hosts import Hosts, play

from pyraft.host import GroupBusyError, GroupError, GroupOptions, RemovedError
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotStore
from raftpb.enums import MSG_APP, MSG_HEARTBEAT


async def lose_state(hosts):
    """Stop node 3, and take its snapshot away."""
    await hosts.start_all("main")
    await hosts.lead(1)
    await hosts.propose(3)
    await hosts.on(3, hosts.group(3).snapshot())
    await asyncio.sleep(1)
    hosts.kill(3)
    files = hosts.disks[3].files
    for name in files.names(""):
        files.remove(name)


@pytest.mark.parametrize("away", [1, 60], ids=["soon", "when it is refused"])
def test_open_group_raises_removed_error_on_a_node_that_lost_its_snapshot_and_was_removed(away):
    async def scenario(hosts):
        await lose_state(hosts)
        await hosts.on(1, hosts.group(1).change(remove=[3]))
        await asyncio.sleep(away)
        host = await hosts.start(3)
        with pytest.raises(GroupError, match="this node was removed from group main") as caught:
            await asyncio.wait_for(hosts.open_group(3, "main"), 10)
        assert isinstance(caught.value, RemovedError)
        await hosts.on(3, host.destroy_group("main"))

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("call", ["close_group", "destroy_group"])
def test_open_group_waiting_to_refetch_a_lost_snapshot_is_aborted_by_close_group_or_destroy_group(call, caplog):
    async def scenario(hosts):
        await lose_state(hosts)
        hosts.kill(1)
        hosts.kill(2)
        host = await hosts.start(3)
        opening = asyncio.ensure_future(hosts.open_group(3, "main"))
        await asyncio.sleep(20)
        assert caplog.text.count("could not be fetched from node 1") == 1
        with pytest.raises(GroupBusyError):
            await hosts.open_group(3, "main")
        await hosts.on(3, getattr(host, call)("main"))
        with pytest.raises(GroupError, match="is closed here"):
            await opening
        await hosts.start(1, "main")
        await hosts.start(2, "main")
        if call == "close_group":
            await hosts.open_group(3, "main")
            assert await hosts.serves(3)
        else:
            with pytest.raises(GroupError, match="was destroyed"):
                await hosts.open_group(3, "main")

    play(scenario)


@pytest.mark.parametrize("options", [GroupOptions(), GroupOptions(lease_reads=True)], ids=["plain", "leases"])
def test_member_with_a_damaged_snapshot_recovers_from_its_only_peer_even_if_that_missed_the_last_commit(
    options: GroupOptions, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", options=options)
        await hosts.lead(1)
        await hosts.propose(1, b"first")
        leader, known = hosts.hosts[1], hosts.group(1).status().applied
        send = leader._transport.send

        def keep_the_commit(group: int, founding: int, message: Any, delay: float) -> None:
            if message.type not in (MSG_APP, MSG_HEARTBEAT) or message.commit <= known:
                send(group, founding, message, delay)

        leader._transport.send = keep_the_commit  # type: ignore[method-assign]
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
