"""A restart arrives at the state that the node had, or the node stops."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from host_cluster import Notebook
from virtual_hosts import address, play

from pyraft.disk.files import DiskFiles
from pyraft.host import GroupOptions, Host, HostError, HostOptions, Request
from pyraft.host.recovery import recover
from pyraft.host.snapshots.marks import Marks, Reached

CHANGED = "now give another state or other replies"


class Reworded(Notebook):
    def apply(self, requests):
        return [b"line " + reply for reply in super().apply(requests)]


class Accepted(Reworded):
    digest_version = 1


class Digested(Notebook):
    def digest(self):
        return b"%d" % sum(map(len, self.lines))


class Doubling(Digested):
    def apply(self, requests):
        return super().apply([Request(request.index, request.term, request.data * 2) for request in requests])


class DigestedAndReworded(Digested, Reworded):
    pass


async def end(hosts, how, id=1):
    if how == "close":
        await hosts.on(id, hosts.hosts[id].close())
    elif how == "kill under a trickle":
        for _ in range(8):
            await asyncio.sleep(1)
            await hosts.propose(id)
    else:
        await asyncio.sleep(6)
    hosts.kill(id, loses_power=how == "power loss")


async def outcome(hosts, kind, id=1, options=None):
    """Start a node with a state machine of `kind`. Return its lines, or the error with which it stops."""
    hosts.make_notebook = kind
    try:
        await hosts.start(id, "main", options=options)
        return list(await hosts.read(id))
    except HostError as error:
        hosts.kill(id)
        return f"{error} {error.__cause__}"


@pytest.mark.parametrize("how", ["close", "kill when idle", "kill under a trickle"])
@pytest.mark.parametrize(("before", "after"), [(Notebook, Reworded), (Digested, Doubling)])
def test_edited_code_stops_the_node_and_the_earlier_code_finds_its_data(before, after, how):
    async def scenario(hosts):
        await outcome(hosts, before)
        await hosts.propose(1, b"paid")
        await end(hosts, how)
        eager = GroupOptions(snapshot_entries=1, batch_bytes=1)
        refusal = await outcome(hosts, after, options=eager)
        assert CHANGED in refusal
        assert "digest_version" in refusal
        assert (await outcome(hosts, before))[0] == b"paid"

    play(scenario, 1)


@pytest.mark.parametrize("how", ["close", "kill when idle", "kill under a trickle", "power loss"])
@pytest.mark.parametrize(
    ("before", "after"),
    [(Notebook, Notebook), (Notebook, Accepted), (Notebook, Digested), (Digested, DigestedAndReworded)],
)
def test_node_starts_with_the_same_outcome_or_one_that_the_program_accepts(before, after, how):
    async def scenario(hosts):
        await outcome(hosts, before)
        await hosts.propose(1, b"paid")
        for _ in range(2):
            await end(hosts, how)
            assert (await outcome(hosts, after))[:1] == [b"paid"]

    play(scenario, 1)


@pytest.mark.slow
def test_many_new_groups_answer_first_and_record_their_digests_afterwards():
    async def scenario(hosts):
        names = [f"g{number}" for number in range(600)]
        await hosts.start(1)
        await asyncio.gather(*(hosts.open_group(1, name) for name in names))
        await asyncio.gather(*(hosts.propose(1, name=name) for name in names))
        groups, marks = [hosts.group(1, name) for name in names], hosts.snapshots[1].marks
        await hosts.until(lambda: sum(one.driver.is_resting for one in groups) > 200)
        assert sum(marks.reached(one.driver.group) is not None for one in groups) < 50
        await asyncio.sleep(7)
        assert all(marks.reached(one.driver.group).entry == one.status().applied for one in groups)

    play(scenario, 1)


def test_replay_is_compared_at_a_membership_change():
    async def scenario(hosts):
        await outcome(hosts, Notebook)
        await hosts.propose(1, b"paid")
        await hosts.start(2, "main")
        await hosts.on(1, hosts.group(1).change(learners={2: address(2)}))
        await end(hosts, "close")
        assert CHANGED in await outcome(hosts, Reworded)

    play(scenario, 1)


@pytest.mark.parametrize("how", ["close", "kill when idle"])
def test_right_code_repairs_a_node_from_which_most_voters_differ(how):
    async def scenario(hosts):
        for id, kind in {1: Digested, 2: Digested, 3: Doubling}.items():
            hosts.make_notebook = kind
            await hosts.start(id, "main")
        await hosts.propose(1, b"paid")
        await hosts.until(lambda: len(hosts.group(3).status().differing) == 2)
        await end(hosts, how, 3)
        hosts.make_notebook = Digested
        await hosts.start(3, "main")
        assert await hosts.serves(3)
        assert await hosts.read(3) == [b"paid"]

    play(scenario)


async def run_on_disk(directory: Path, machine, *requests):
    options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, data_dir=directory, tick_seconds=0.01)
    async with await Host.open(options) as host:
        group = await host.open_group("main", machine)
        await group.propose_all(requests)
        await group.read()
        return machine.lines


def test_deleting_the_named_record_accepts_the_new_outcome(tmp_path):
    asyncio.run(run_on_disk(tmp_path, Digested(), b"a"))
    with pytest.raises(HostError, match=CHANGED) as refusal:
        asyncio.run(run_on_disk(tmp_path, Doubling()))
    (named,) = (word for word in str(refusal.value).split() if word.startswith("snapshots/"))
    (record,) = tmp_path.glob(named)
    record.rename(tmp_path / "put aside")
    assert asyncio.run(run_on_disk(tmp_path, Doubling())) == [b"aa"]


def test_recovered_node_starts(tmp_path):
    asyncio.run(run_on_disk(tmp_path, Notebook(), b"a"))
    recover(tmp_path)
    assert asyncio.run(run_on_disk(tmp_path, Notebook(), b"b")) == [b"a", b"b"]
    assert asyncio.run(run_on_disk(tmp_path, Notebook())) == [b"a", b"b"]


def test_state_that_outlives_the_process_is_not_compared():
    stored = {}

    class Outside(Digested):
        def apply(self, requests):
            stored.update((request.index, request.data) for request in requests)
            return [b""] * len(requests)

        def digest(self):
            return b"%d" % len(stored)

    async def scenario(hosts):
        await outcome(hosts, Outside)
        await hosts.propose(1)
        await asyncio.sleep(6)
        await hosts.propose(1)
        hosts.kill(1)
        assert await outcome(hosts, Outside) == []

    play(scenario, 1)


def test_digest_may_need_the_first_request():
    class OfLastLine(Notebook):
        def digest(self):
            return self.lines[-1]

    async def scenario(hosts):
        await outcome(hosts, OfLastLine)
        await hosts.propose(1, b"paid")
        for how in ("close", "kill when idle"):
            await end(hosts, how)
            assert await outcome(hosts, OfLastLine) == [b"paid"]

    play(scenario, 1)


def test_outside_queue_that_was_drained_before_a_kill_is_not_refused():
    jobs, seen = [], set()

    class Queue(Notebook):
        async def apply(self, requests):
            for request in requests:
                if request.index not in seen:
                    seen.add(request.index)
                    jobs.append(request.data) if request.data else jobs.clear()
            return [b""] * len(requests)

        def digest(self):
            return b"%d" % len(jobs)

    async def scenario(hosts):
        await outcome(hosts, Queue)
        await hosts.propose(1, b"job")
        await asyncio.sleep(6)
        await hosts.propose(1, b"")
        hosts.kill(1)
        assert not jobs
        assert await outcome(hosts, Queue) == []

    play(scenario, 1)


def test_edited_async_code_stops_the_node():
    def awaiting(kind):
        class Awaiting(kind):
            async def apply(self, requests):
                return super().apply(requests)

        return Awaiting

    async def scenario(hosts):
        await outcome(hosts, awaiting(Digested))
        await hosts.propose(1, b"paid")
        await end(hosts, "close")
        assert CHANGED in await outcome(hosts, awaiting(Doubling))

    play(scenario, 1)


def test_only_the_first_record_of_a_node_costs_syncs(tmp_path, monkeypatch):
    marks, syncs = Marks(DiskFiles(tmp_path)), []
    monkeypatch.setattr("pyraft.disk.directory.sync_directory", syncs.append)
    marks.leave(7, Reached(5, 2, 0, "aa", ""))
    assert syncs
    syncs.clear()
    for record in [Reached(9, 2, 0, "bb", "")] * 2 + [Reached(8, 3, 0, "cc", ""), None]:
        marks.leave(7, record)
        marks.leave(8, record)
        assert marks.reached(7) == marks.reached(8) == record
    assert syncs == []
