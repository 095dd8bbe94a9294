"""A joiner that waits, and a repair that waits, each have an end."""

import asyncio

import pytest
from virtual_hosts import address, play

from pyraft.host import GroupBusyError, GroupError, RemovedError


def test_a_search_for_members_that_have_moved_lets_no_joiner_in():
    async def scenario(hosts):
        hosts.founders[3] = address(4)  # it is lost, and the joiner has its address
        await hosts.start(1)
        await hosts.start(2)
        joiner = await hosts.start(4)
        await asyncio.sleep(20)
        assert not joiner.cluster_id

    play(scenario)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_joiner_that_was_let_in_asks_until_a_group_has_added_it(restarts):
    async def scenario(hosts):
        member = await hosts.start(1, "main")
        joiner = await hosts.start(2, "main")
        asked = []
        member.add_node(2, address(2))
        member.watch_joiners(lambda node, _: asked.append(node))
        await hosts.until(lambda: joiner.cluster_id)
        await asyncio.sleep(12)
        assert not asked
        hosts.kill(1)
        if restarts:
            hosts.kill(2)
            await hosts.start(2, "main")
        (await hosts.start(1, "main")).watch_joiners(lambda node, _: asked.append(node))
        await hosts.until(lambda: asked)
        await hosts.on(1, hosts.group(1).change(add={2: address(2)}))
        asked.clear()
        await asyncio.sleep(12)
        assert not asked
        assert await hosts.serves(2)

    play(scenario, 1)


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
def test_a_repair_ends_if_the_node_was_removed(away):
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
def test_a_repair_that_waits_says_why_once_and_can_be_ended(call, caplog):
    async def scenario(hosts):
        await lose_state(hosts)
        hosts.kill(1)
        hosts.kill(2)
        host = await hosts.start(3)
        opening = asyncio.ensure_future(hosts.open_group(3, "main"))
        await asyncio.sleep(20)
        assert caplog.text.count("no state from node 1") == 1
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
