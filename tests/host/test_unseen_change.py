"""A change is called refused only if it is known how it ended."""

from __future__ import annotations

import asyncio

import pytest
from virtual_hosts import Hosts, address, play

from pyraft.host import GroupOptions, NotServedError


def test_a_change_whose_end_was_not_seen_is_not_called_refused() -> None:
    """It is made and undone, and many others follow, while the node that has asked for it is cut off."""

    async def scenario(hosts: Hosts) -> None:
        await hosts.start_all("main", options=GroupOptions(catch_up_entries=0, slow_follower_bytes=0))
        await hosts.lead(1)
        leader = hosts.group(1)
        change = hosts.on(3, hosts.group(3).change(add={4: address(4)}, seconds=200))
        await hosts.until(lambda: 4 in hosts.group(3).members.learners)
        hosts.cut_off(3)
        await hosts.start(4, "main")
        await hosts.until(lambda: 4 in leader.members.voters and leader.members.goal is None)
        for _ in range(5):
            await hosts.on(1, leader.change(learners={4: ""}))
            await hosts.on(1, leader.change(add={4: ""}))
        await hosts.on(1, leader.change(learners={4: ""}))
        await hosts.on(1, leader.snapshot())
        await asyncio.sleep(15)
        hosts.network.break_some(1.0)
        hosts.network.open(set(hosts.network.cut))
        with pytest.raises(NotServedError, match="may have been made") as error:
            await change
        assert error.value.may_still_happen

    play(scenario)
