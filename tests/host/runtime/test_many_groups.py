"""Many groups on one host. The tick scheduler's limits are lowered, so that a few dozen groups exceed them."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from virtual_hosts import Hosts, address, play
from waiting import until

from pyraft.disk.interface import NodesRecord
from pyraft.host import GroupOptions, NotServedError
from pyraft.host.replica.leading.promises import record_promise
from pyraft.host.replica.leading.transfers import Transfers
from pyraft.host.runtime import clock

NAMES = [f"g{number}" for number in range(40)]


@pytest.fixture
def small_limits(monkeypatch):
    for name, value in {"_SLICE": 2, "_CROWD": 3, "_MAX_AWAKE": 4, "_MIN_ROOM": 1}.items():
        monkeypatch.setattr(clock, name, value)


@pytest.fixture
def ticked(monkeypatch):
    """The names of the groups that got a tick, by node."""
    names = {id: [] for id in (1, 2, 3)}
    on_ticks = Transfers.on_ticks  # each tick of a group ends up here

    def counted(self, *arguments):
        names[self._replica.id].append(self._replica.name)
        on_ticks(self, *arguments)

    monkeypatch.setattr(Transfers, "on_ticks", counted)
    return names


def all_quiesced(hosts, names=NAMES):
    return all(hosts.group(id, name).driver.is_resting for id in hosts.hosts for name in names)


async def until_quiesced(hosts, names=NAMES):
    await until(lambda: all_quiesced(hosts, names), seconds=60, every=0.2)


@pytest.mark.slow
def test_groups_of_a_dead_leader_spread_over_the_survivors_and_quiesce_again(small_limits, ticked, caplog):
    async def scenario(hosts: Hosts):
        await hosts.start_all(*NAMES)
        await until_quiesced(hosts)
        assert not caplog.messages
        for name in NAMES:
            await hosts.lead(3, name)
        await until_quiesced(hosts)
        hosts.kill(3)
        await asyncio.sleep(0.3)
        await asyncio.gather(*(hosts.serves(1, name) for name in NAMES))  # all clients are at one survivor
        led = Counter(hosts.group(1, name).leader for name in NAMES)
        assert led.keys() == {1, 2}
        assert max(led.values()) <= 0.65 * len(NAMES)
        await until_quiesced(hosts)
        ticked[1].clear()
        await hosts.propose(1, name="g7")
        await until_quiesced(hosts)
        assert set(ticked[1]) == {"g7"}
        await hosts.start(3, *NAMES)
        await until_quiesced(hosts)
        assert hosts.notebooks[3, "g7"].lines == [b"x"]

    play(scenario)


@pytest.mark.slow
def test_many_groups_without_a_quorum_are_throttled_and_do_not_block_another_groups_election(small_limits, ticked):
    async def scenario(hosts: Hosts):
        await hosts.start(1, *NAMES, options=GroupOptions(request_seconds=1))
        await asyncio.sleep(1)
        ticked[1].clear()
        await asyncio.sleep(0.5)
        assert 0 < len(set(ticked[1])) < len(NAMES) / 2
        began = hosts.loop.time()
        ended = await asyncio.gather(*(hosts.propose(1, name=name) for name in NAMES), return_exceptions=True)
        assert {type(one) for one in ended} == {NotServedError}
        assert hosts.loop.time() - began < 2, "the requests of queued groups time out, too"
        await hosts.open_group(1, "alone", founders=[1])
        assert await hosts.serves(1, "alone", seconds=2)
        await hosts.open_group(1, "unasked", founders=[1])
        await hosts.until(lambda: hosts.group(1, "unasked").leader == 1)

    play(scenario)


@pytest.mark.slow
def test_quiescent_groups_elect_a_new_leader_when_theirs_loses_power(small_limits):
    async def scenario(hosts: Hosts):
        names = NAMES[:15]
        await hosts.start_all(*names)
        await until_quiesced(hosts, names)
        hosts.kill(3, loses_power=True)
        await hosts.until(lambda: all(hosts.group(1, name).leader in (1, 2) for name in names))
        await until_quiesced(hosts, names)

    play(scenario)


def test_restarted_learner_catches_up_with_a_quiescent_group():
    """A learner misses a write, and restarts after its idle group has stopped sending heartbeats. A learner never
    campaigns, so the leader has to notice by itself that the learner is back.
    """

    async def scenario(hosts: Hosts):
        await hosts.start_all("main")
        await hosts.start(2, "main")
        await hosts.on(1, hosts.group(1).change(learners={2: address(2)}))
        await hosts.read(2)
        hosts.kill(2)
        await hosts.propose(1)
        await until_quiesced(hosts, ["main"])
        await hosts.start(2, "main")
        await hosts.until(lambda: hosts.notebooks[2, "main"].lines == [b"x"])

    play(scenario, size=1)


def test_groups_opened_together_persist_their_lease_promises_in_few_writes(monkeypatch):
    async def scenario(hosts: Hosts):
        host = await hosts.start(1)
        written, commit = [], host._store.commit
        monkeypatch.setattr(host._store, "commit", lambda records: (written.extend(records), commit(records)))
        await asyncio.gather(*(hosts.open_group(1, name, options=GroupOptions(promise_lease=True)) for name in NAMES))
        assert 1 <= sum(isinstance(record, NodesRecord) for record in written) < len(NAMES) / 4
        hosts.kill(1, loses_power=True)
        host = await hosts.start(1)
        assert all(host._nodes.promise(number) for number in host._store.groups)

    play(scenario, size=1)


def test_promise_not_to_vote_during_a_lease_reaches_the_disk_even_if_the_task_storing_it_is_cancelled():
    async def scenario(hosts: Hosts):
        host = await hosts.start(1, "main")
        number = hosts.group(1).driver.group
        await asyncio.sleep(1)
        recording = hosts.on(1, record_promise(number, 7, host._nodes, host._log))
        while not host._nodes.promise(number):
            await asyncio.sleep(0)
        recording.cancel()
        await asyncio.sleep(1)
        hosts.kill(1, loses_power=True)
        assert (await hosts.start(1))._nodes.promise(number) == 7

    play(scenario, size=1)
