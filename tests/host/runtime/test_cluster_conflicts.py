"""Conflicting lists of initial members: empty nodes start no second cluster, and nodes with data keep serving."""

import asyncio

import pytest
from virtual_hosts import Hosts, address, play

from pyraft.admin.problems import node_problems
from pyraft.host import NotServedError


def problems(hosts, id):
    return [(one.code, one.bars_serving, one.bars_stopping) for one in node_problems(hosts.hosts[id])]


async def lengthen_list(hosts):
    """Leave node 1 stopped, with a write in its cluster of one."""
    await hosts.start(1, "main")
    await hosts.propose(1, b"kept")
    hosts.kill(1)
    hosts.founders = {id: address(id) for id in (1, 2, 3)}


@pytest.mark.slow
def test_new_nodes_do_not_serve_while_one_of_their_initial_members_runs_in_another_cluster():
    async def scenario(hosts: Hosts):
        await lengthen_list(hosts)
        await hosts.start_all("main")
        for seconds in (20, 5):
            await asyncio.sleep(seconds)
            assert await hosts.read(1) == [b"kept"]
            assert problems(hosts, 1) == [("other_cluster", False, True)]
            for id in (2, 3):
                with pytest.raises(NotServedError, match=r"never met its initial member, node 1\. node 1 is listed"):
                    await hosts.read(id)
                hosts.kill(id)
                await hosts.start(id, "main")
        await asyncio.sleep(1)
        hosts.kill(1)
        assert not await hosts.serves(2)
        assert not hosts.hosts[2].cluster_conflict
        del hosts.disks[1]
        await hosts.start(1, "main")
        assert await hosts.serves(2)

    play(scenario, size=1)


@pytest.mark.slow
def test_nodes_that_have_had_a_leader_report_a_cluster_conflict_but_keep_serving():
    async def scenario(hosts: Hosts):
        await lengthen_list(hosts)
        first = hosts.disks.pop(1)
        await hosts.start_all("main")
        await hosts.propose(2, b"second")
        for id in (1, 2, 3):
            hosts.kill(id)
        hosts.disks[1] = first
        await hosts.start_all("main")
        await asyncio.sleep(6)
        assert await hosts.read(2) == [b"second"]
        assert [problems(hosts, id) for id in (1, 2, 3)] == [[("other_cluster", False, True)]] * 3
        for id in (2, 3):
            await hosts.on(id, hosts.hosts[id].close_group("main"))
            await hosts.open_group(id, "new")
        assert await hosts.serves(2, "new")

    play(scenario, size=1)
