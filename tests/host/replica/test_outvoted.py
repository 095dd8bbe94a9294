"""A replica does not serve while a quorum agrees on another state."""

from __future__ import annotations

import asyncio
import math

import pytest
from host_cluster import Notebook
from virtual_hosts import address, play

from pyraft.admin import group_problems
from pyraft.host import GroupOptions, NotServedError

OUTVOTED = "the state of node 1 differs from the one on which the nodes 2.* 3 agree"


class Digested(Notebook):
    salt = b""

    def digest(self):
        return self.salt + b"%d" % sum(map(len, self.lines))


async def outvote_leader(hosts, options=None):
    hosts.make_notebook = Digested
    await hosts.start_all("main", options=options)
    await hosts.lead(1)
    hosts.notebooks[1, "main"].lines.append(b"damage")
    await hosts.propose(2, b"paid")
    await hosts.until(lambda: hosts.group(1).why_unfit().startswith("the state"))


@pytest.mark.parametrize("quiesces", [False, True])
def test_outvoted_leader_refuses_calls_and_hands_over(quiesces):
    async def scenario(hosts):
        await outvote_leader(hosts, GroupOptions(idle_ticks=20 if quiesces else 0))
        group = hosts.group(1)
        for call in (group.read(), group.read(max_age=math.inf), group.propose(b"more")):
            with pytest.raises(NotServedError, match=OUTVOTED) as refusal:
                await hosts.on(1, call)
            assert not refusal.value.may_still_happen
        await hosts.until(lambda: hosts.group(2).leader in (2, 3))
        assert await hosts.read(2) == [b"paid"]

    play(scenario)


def test_outvoted_member_still_makes_a_quorum():
    async def scenario(hosts):
        await outvote_leader(hosts)
        await hosts.until(lambda: hosts.group(2).leader in (2, 3))
        hosts.kill(3)
        assert await hosts.serves(2)
        await hosts.propose(2, b"more")
        assert await hosts.read(2) == [b"paid", b"more"]
        assert not await hosts.serves(1, seconds=2)

    play(scenario)


def test_new_member_does_not_get_the_state_of_an_outvoted_leader():
    async def scenario(hosts):
        await outvote_leader(hosts, GroupOptions(snapshot_entries=1, catch_up_entries=0))
        await hosts.start(4, "main")
        await hosts.on(2, hosts.group(2).change(learners={4: address(4)}))
        assert await hosts.read(4) == [b"paid"]

    play(scenario)


def test_problem_is_shown_once_and_peers_give_its_cause():
    async def scenario(hosts):
        await outvote_leader(hosts)
        await asyncio.sleep(2)
        assert [problem.code for problem in group_problems(hosts.group(1))] == ["differs_from_quorum"]
        assert hosts.group(2).why_unfit(1) == hosts.group(1).why_unfit()

    play(scenario)


def test_replicas_serve_if_no_quorum_agrees():
    async def scenario(hosts):
        hosts.make_notebook = Digested
        await hosts.start_all("main")
        for id in hosts.founders:
            hosts.notebooks[id, "main"].salt = bytes([id])
        await hosts.propose(1, b"paid")
        await hosts.until(lambda: all(len(hosts.group(id).status().differing) == 2 for id in hosts.founders))
        assert [await hosts.read(id) for id in hosts.founders] == [[b"paid"]] * 3

    play(scenario)
