"""`Group.read(quorum=True)` does not rely on a lease."""

import asyncio

import pytest
from virtual_hosts import play

from pyraft.host import GroupOptions, NotServedError

LEASED = GroupOptions(lease_reads=True)


async def start_with_a_lease(hosts):
    await hosts.start_all("main", options=LEASED)
    await hosts.lead(1)
    await asyncio.sleep(2)


@pytest.mark.parametrize("reader", [1, 2])
def test_without_a_quorum_a_lease_read_succeeds_and_a_quorum_read_fails(reader):
    async def scenario(hosts):
        await start_with_a_lease(hosts)
        for id in (3, 4, 5):
            hosts.cut_off(id)
        await hosts.read(reader)
        with pytest.raises(NotServedError):
            await hosts.on(reader, hosts.group(reader).read(quorum=True))

    play(scenario, size=5)


@pytest.mark.parametrize("reader", [1, 2])
def test_a_quorum_read_appends_no_entry_and_lease_reads_still_work_afterwards(reader):
    async def scenario(hosts):
        await start_with_a_lease(hosts)
        await hosts.propose(3, b"new")
        last = hosts.group(1).status().core.last_index
        await hosts.on(reader, hosts.group(reader).read(quorum=True))
        assert hosts.notebooks[reader, "main"].lines == [b"new"]
        assert hosts.group(1).status().core.last_index == last
        hosts.cut_off(1)
        assert await hosts.read(1) == [b"new"]

    play(scenario)


def test_a_quorum_read_with_max_age_raises_value_error():
    async def scenario(hosts):
        await hosts.start_all("main")
        with pytest.raises(ValueError, match="pass only one"):
            await hosts.group(1).read(quorum=True, max_age=1)

    play(scenario, size=1)
