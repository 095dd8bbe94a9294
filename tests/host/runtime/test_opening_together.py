"""Opening many groups at once: groups fail independently, and open groups serve while others wait to be opened."""

import asyncio
import threading
from contextlib import suppress

import pytest
from host_cluster import Notebook
from virtual_hosts import client_address, play
from waiting import until

from pyraft.disk.files import MemoryFiles
from pyraft.disk.identity import cluster_id, group_number
from pyraft.host import (
    Client,
    Group,
    GroupDestroyedError,
    GroupError,
    Host,
    HostError,
    HostOptions,
    LogError,
    SnapshotStore,
)
from pyraft.host.log.memory import MemoryLog

NAMES = [f"g{number}" for number in range(8)]
OPTIONS = HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:0"}, tick_seconds=0.01)


class HeldLog(MemoryLog):
    """Loading the group g3 waits for `goes_on`, and then raises `error` if there is one."""

    def __init__(self):
        super().__init__(cluster="c", cluster_id=cluster_id("c", OPTIONS.founders), node=1)
        self.reached = threading.Event()
        self.goes_on = threading.Event()
        self.error = None

    def load(self, group):
        if group == group_number("g3"):
            self.reached.set()
            assert self.goes_on.wait(30)
            if self.error is not None:
                raise self.error
        return super().load(group)


class ListedFiles(MemoryFiles):
    def __init__(self, unreadable=None):
        super().__init__()
        self.listed = []
        self.unreadable = unreadable

    def names(self, directory):
        self.listed.append(directory)
        if directory == self.unreadable:
            raise PermissionError(directory) if directory else ValueError("an empty path")
        return super().names(directory)


def open_all(host, names=NAMES):
    return [asyncio.create_task(host.open_group(name, Notebook())) for name in names]


async def outcomes(openings):
    return [type(one) for one in await asyncio.gather(*openings, return_exceptions=True)]


@pytest.mark.parametrize(
    ("event", "expected"),
    [("cancel", [asyncio.CancelledError] + [Group] * 7), ("close", [GroupError] * 8), ("fail", [LogError] * 8)],
)
def test_every_open_group_call_ends_after_a_cancel_close_or_error_during_log_loading(event, expected):
    async def scenario():
        log = HeldLog()
        async with await Host.open(OPTIONS, store=log) as host, asyncio.TaskGroup() as tasks:
            openings = open_all(host)
            await until(log.reached.is_set)
            if event == "cancel":
                openings[0].cancel()
                await asyncio.wait(openings[:1])
            elif event == "close":
                tasks.create_task(host.close())
                await asyncio.wait(openings)
            else:
                log.error = OSError("unreadable")
            log.goes_on.set()
            assert await outcomes(openings) == expected
            assert host.failure.done() == (event == "fail")
            if event == "cancel":
                assert await outcomes(open_all(host, ["g0"])) == [Group]

    asyncio.run(scenario())


def test_groups_that_cannot_be_opened_keep_no_other_from_opening():
    async def scenario():
        files = ListedFiles(unreadable=str(group_number("g1")))
        files.create(f"{files.unreadable}/tmp-1/state")
        async with await Host.open(OPTIONS, snapshots=SnapshotStore(files)) as host:
            await host.open_group("g0", Notebook())
            await host.destroy_group("g0")
            assert await outcomes(open_all(host)) == [GroupDestroyedError, PermissionError] + [Group] * 6

    asyncio.run(scenario())


@pytest.mark.parametrize("unreadable", [None, ""])
def test_open_group_looks_for_unfinished_snapshots_only_if_the_group_may_have_a_snapshot_directory(unreadable):
    async def scenario():
        files = ListedFiles(unreadable)
        places = [str(group_number(name)) for name in NAMES]
        files.create(f"{places[0]}/tmp-1/state")
        async with await Host.open(OPTIONS, snapshots=SnapshotStore(files)) as host:
            await asyncio.gather(*open_all(host))
            assert set(files.listed) == {"", *(places[:1] if unreadable is None else places)}
            files.create(f"{places[1]}/tmp-1/state")
            await host.close_group("g1")
            await host.open_group("g1", Notebook())
            assert files.names(places[0]) == files.names(places[1]) == []

    asyncio.run(scenario())


@pytest.mark.slow
def test_while_a_host_is_still_opening_groups_only_those_with_pending_requests_hold_elections(monkeypatch):
    monkeypatch.setattr("pyraft.host.host._LOADS", 1)

    async def scenario(hosts):
        await hosts.start(1)
        hosts.disks[1].slow_seconds = 0.05
        openings = [asyncio.create_task(hosts.open_group(1, f"g{number}")) for number in range(100)]
        unasked, _ = await asyncio.gather(*openings[:2])
        await hosts.propose(1, name="g1")
        assert not openings[-1].done()
        assert not unasked.leader
        groups = await asyncio.gather(*openings)
        await hosts.until(lambda: all(group.leader for group in groups))

    play(scenario, size=1)


async def start_with_backlog(hosts, id, monkeypatch):
    """Open the main group and, for ten seconds or more, many others. Return the opening of those."""
    monkeypatch.setattr("pyraft.host.host._LOADS", 1)
    await hosts.start(id)
    hosts.disks[id].slow_seconds = 0.2
    main = asyncio.create_task(hosts.open_group(id, "main"))
    others = asyncio.gather(*(hosts.open_group(id, f"g{number}") for number in range(100)))
    await main
    return others


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("call", [Client.propose, Client.read])
def test_client_is_served_while_other_groups_wait_to_open(call, size, monkeypatch):
    async def scenario(hosts):
        async def ask():
            async with Client(list(map(client_address, hosts.founders))) as client:
                return await call(client, b"x")

        for id in hosts.founders:
            others = await start_with_backlog(hosts, id, monkeypatch)
            await hosts.serve_clients(id, query=lambda _: b"1")
        await asyncio.sleep(1)
        assert await hosts.on(1, ask()) == b"1"
        assert not hosts.group(1, "g0").leader
        assert not others.done()
        for id in hosts.founders:
            hosts.kill(id)

    play(scenario, size)


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        lambda group: group.propose(b"x", forward=False),
        lambda group: group.read(forward=False),
        lambda group: group.transfer(),
    ],
    ids=["propose", "read", "transfer"],
)
def test_call_without_a_leader_starts_an_election_while_other_groups_wait_to_open(call, monkeypatch):
    async def scenario(hosts):
        others = await start_with_backlog(hosts, 1, monkeypatch)
        await asyncio.sleep(1)
        with suppress(HostError):
            await hosts.on(1, call(hosts.group(1)))
        await hosts.until(lambda: hosts.group(1).leader, 2)
        assert not others.done()
        await others

    play(scenario, size=1)


def test_campaign_retries_until_there_is_a_leader_while_other_groups_wait_to_open(monkeypatch):
    async def scenario(hosts):
        others = await start_with_backlog(hosts, 1, monkeypatch)
        await asyncio.sleep(1)
        campaign = hosts.on(1, hosts.group(1).campaign(seconds=30))
        await asyncio.sleep(1)
        await start_with_backlog(hosts, 2, monkeypatch)
        assert await campaign
        assert not others.done()
        for id in hosts.founders:
            hosts.kill(id)

    play(scenario, size=2)


@pytest.mark.slow
def test_running_group_replaces_its_leader_while_other_groups_wait_to_open(monkeypatch):
    monkeypatch.setattr("pyraft.host.host._LOADS", 1)

    async def scenario(hosts):
        await hosts.start_all("main")
        await hosts.lead(3)
        await asyncio.sleep(2)
        openings = []
        for id in (1, 2):
            hosts.disks[id].slow_seconds = 0.1
            openings += [asyncio.create_task(hosts.open_group(id, f"g{number}")) for number in range(150)]
        await asyncio.sleep(0.5)
        hosts.kill(3)
        await hosts.until(lambda: hosts.group(1).leader in (1, 2), seconds=8)
        assert not openings[-1].done()
        await asyncio.gather(*openings)

    play(scenario)
