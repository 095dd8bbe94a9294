"""A group whose round trips are as long as its election timeout, or longer, gets a leader and keeps it."""

import asyncio
from collections import Counter

import pytest
from virtual_hosts import play

from pyraft import Role
from pyraft.host import GroupOptions


@pytest.mark.histories
@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("at_start", [True, False])
@pytest.mark.parametrize("latency", [0.5, 0.75, 1.0, 2.0])
def test_the_term_stays_stable_when_round_trips_reach_or_exceed_the_election_timeout(latency, at_start, size):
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


@pytest.mark.slow
@pytest.mark.parametrize("latency", [1.9, 2.1, 2.4])
def test_connections_with_long_round_trips_are_established_and_do_not_time_out(latency, caplog):
    async def scenario(hosts):
        hosts.latency = latency
        await hosts.start_all("main")
        await hosts.until(lambda: all(len(host.reachable()) == 2 for host in hosts.hosts.values()))
        for step in range(12):  # answers arrive at all times between two looks at a link
            hosts.latency = latency - 0.4 * (step % 3)
            await asyncio.sleep(10)
        assert "no sign of life" not in caplog.text

    play(scenario, 2)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_terms_without_a_winner_lengthen_the_election_timeout_although_each_pre_vote_takes_four_timeouts(seed):
    async def scenario(hosts):
        hosts._random.seed(seed)
        hosts.latency = 2.0
        await hosts.start_all("main")
        candidacies = Counter()  # seconds, by node and term
        async with asyncio.timeout(120):
            while not all(hosts.group(id).leader for id in hosts.hosts):
                await asyncio.sleep(0.1)
                for id in hosts.hosts:
                    core = hosts.group(id).status().core
                    if core.soft_state.role is Role.StateCandidate:
                        candidacies[id, core.term] += 0.1
        # The first candidate gives up after its election timeout of one to two seconds, but the votes take four.
        assert next(iter(candidacies.values())) < 2.5
        assert max(candidacies.values()) > 3.5

    play(scenario, 5)
