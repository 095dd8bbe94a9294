"""A group whose round trips are as long as its election timeout, or longer, gets a leader and keeps it."""

import asyncio

import pytest
from virtual_hosts import play

from pyraft.host import GroupOptions


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("at_start", [True, False])
@pytest.mark.parametrize("latency", [0.5, 0.75, 1.0])
def test_the_term_settles(latency, at_start, size):
    async def scenario(hosts):
        hosts.latency = latency if at_start else 0.001
        await hosts.start_all("main", options=GroupOptions(request_seconds=240))
        await hosts.propose(1)
        if not at_start:
            hosts.latency = latency
            hosts.kill(hosts.group(1).leader, loses_power=True)
            await hosts.propose(min(hosts.hosts))
        group = hosts.group(min(hosts.hosts))
        term = group.term
        for id in hosts.hosts:
            await hosts.propose(id)
            await asyncio.sleep(10)
            await hosts.read(id)
        assert group.term == term

    play(scenario, size)
