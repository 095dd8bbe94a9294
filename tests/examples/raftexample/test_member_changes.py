"""What reference.md promises about a membership change through HTTP. The nodes share one loop in virtual time."""

import asyncio
import json

import pytest
import virtual_time
from store_node import node_of
from waiting import until

from pyraft.processes import free_ports


def addresses(count):
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


def start(folder, id, *options):
    return node_of(folder / str(id), "--id", str(id), "--tick-ms", "100", *options)


@pytest.mark.slow
def test_removal_that_leaves_no_working_quorum_is_accepted_only_by_force(tmp_path):
    founders = ("--cluster", ",".join(addresses(3)))

    async def scenario():
        async with start(tmp_path, 1, *founders) as ask, start(tmp_path, 2, *founders):
            group = ask.node.group
            async with start(tmp_path, 3, *founders):
                await until(lambda: group.leader)
                await group.transfer(1)
            await asyncio.sleep(5)  # virtual: the leader notices that node 3 has gone
            status, body, _ = await ask("DELETE", "/-/members/2?wait=false")
            assert (status, b"no quorum" in body) == (409, True)
            status, body, _ = await ask("DELETE", "/-/members/2?wait=false&force=true&version=1")
            assert (status, b"expected version" in body) == (409, True)
            assert group.members.goal is None

            assert (await ask("DELETE", "/-/members/2?wait=false&force=true"))[0] == 202
            async with start(tmp_path, 3, *founders):
                await until(lambda: group.members.ids == {1, 3})

    virtual_time.run(scenario(), real_seconds=0.001)


@pytest.mark.long
def test_change_goes_on_after_its_request_got_unknown_outcome(tmp_path):
    first, second = addresses(2)

    async def scenario():
        async with start(tmp_path, 1, "--cluster", first) as ask:
            group = ask.node.group
            await until(lambda: group.leader)
            status, body, _ = await ask("POST", "/-/members", json.dumps({"id": 2, "url": second}).encode())
            assert (status, json.loads(body)["code"]) == (503, "unknown_outcome")
            await asyncio.sleep(20)
            assert (group.members.voters, group.members.goal is None) == ({1}, False)
            async with start(tmp_path, 2, "--join", first, "--listen", second):
                await until(lambda: group.members.voters == {1, 2})

    virtual_time.run(scenario(), real_seconds=0.001)
