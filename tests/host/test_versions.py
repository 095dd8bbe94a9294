"""State machine versions in a rolling upgrade, the comparison of state digests, and watching for joining nodes."""

import asyncio

import pytest
from virtual_hosts import address, play

from pyraft.host import (
    ChangeRefusedError,
    Client,
    GroupError,
    GroupOptions,
    LogError,
    NewerVersionError,
    VersionError,
    Versions,
    VersionStatus,
    serve_clients,
)


class Counter:
    def __init__(self, newest):
        self.versions = Versions(newest)
        self.version = 1
        self.value = 0

    def apply(self, requests):
        return [self.one(request.data) for request in requests]

    def one(self, data):
        if (to := self.versions.requested(data)) is not None:
            self.version = max(self.version, to)
        elif data == b"double" and self.version >= 2:
            self.value *= 2
        elif data.isdigit():
            self.value += int(data)
        return b"%d" % self.value

    def capture(self):
        data = b"%d %d" % (self.version, self.value)
        return lambda: data

    def install(self, data):
        version, value = map(int, data.split())
        self.version, self.value = self.versions.check(version), value


async def start(hosts, id, newest):
    if id in hosts.hosts:
        await hosts.on(id, hosts.hosts.pop(id).close())
    host = await hosts.start(id)
    return await hosts.on(id, host.open_group("main", Counter(newest)))


def test_upgrade_is_refused_until_all_members_support_the_new_state_machine_version():
    async def scenario(hosts):
        group, _, _ = [await start(hosts, id, newest) for id, newest in ((1, 2), (2, 2), (3, 1))]
        await hosts.propose(1, b"5")
        for newest in (2, 1):
            await start(hosts, 3, newest)
            await hosts.until(lambda n=newest: group.version_status() == VersionStatus(1, 2, {1: 2, 2: 2, 3: n}))
            with pytest.raises(VersionError, match="needs version 2, and group main is at 1"):
                await hosts.on(1, group.require_version(2))
        with pytest.raises(ChangeRefusedError, match=r"members \[3\] have not announced version 2"):
            await hosts.on(1, group.upgrade())
        await start(hosts, 3, 2)
        await hosts.until(lambda: not group.version_status().lacking(2))
        assert [await hosts.on(1, group.upgrade(to)) for to in (None, 2, 1)] == [2, 2, 2]
        await hosts.on(3, hosts.group(3).require_version(2))
        assert await hosts.propose(3, b"double") == b"10"

    play(scenario)


@pytest.mark.parametrize("what", ["an upgrade to", "a snapshot of"])
def test_older_program_refuses_an_upgraded_log_or_snapshot_and_names_the_version(what, caplog):
    async def scenario(hosts):
        group = await start(hosts, 1, 2)
        await hosts.on(1, group.upgrade())
        if "snapshot" in what:
            await hosts.on(1, group.snapshot())
        with pytest.raises((GroupError, NewerVersionError)) as caught:
            await start(hosts, 1, 1)
        assert f"expected {what} version 1 or before, got 2" in f"{caught.value} {caught.value.__cause__}"
        assert "correct `apply`" not in caplog.text
        await start(hosts, 1, 2)
        assert await hosts.propose(1, b"1") == b"1"

    play(scenario, size=1)


@pytest.mark.parametrize("idle_ticks", [20, 0])
@pytest.mark.parametrize("value", [0, 1])
def test_idle_group_detects_a_diverged_replica_by_its_digest(idle_ticks, value):
    async def scenario(hosts):
        machines = {id: Counter(1) for id in (1, 2, 3)}
        machines[3].value = value
        for id, machine in machines.items():
            host = await hosts.start(id)
            await hosts.on(id, host.open_group("main", machine, options=GroupOptions(idle_ticks=idle_ticks)))
        await hosts.propose(1, b"5")
        await asyncio.sleep(8)
        found = [hosts.group(id).status() for id in machines]
        assert all(status.digest_index == status.applied for status in found)
        assert [set(status.differing) for status in found] == ([{3}, {3}, {1, 2}] if value else [set()] * 3)

    play(scenario)


def test_version_upgrade_request_proposed_by_a_client_is_refused():
    async def scenario(hosts):
        group = await start(hosts, 1, 1)
        server = await hosts.on(1, serve_clients(group, "10.0.0.1:8000", system=hosts.hosts[1].system))

        async def ask():
            async with Client([server.address]) as client:
                with pytest.raises(ValueError, match="cannot raise the version"):
                    await client.propose(Versions(2).request(2))
                return await client.propose(b"1")

        assert await hosts.on(1, ask()) == b"1"

    play(scenario, size=1)


@pytest.mark.parametrize("tail", [b"", b"\0", b"\0\2", b"\1" * 9])
def test_request_with_a_malformed_version_number_is_not_taken_for_a_version_upgrade(tail):
    versions = Versions(300)
    assert versions.requested(versions.prefix + tail) is None
    assert versions.requested(versions.request(300)) == 300


def test_watch_joiners_reports_a_node_that_asks_to_join_until_a_group_adds_it():
    async def scenario(hosts):
        asked = []
        (await hosts.start(1, "main")).watch_joiners(lambda *joiner: asked.append(joiner))
        joiner = await hosts.start(2, "main")
        await hosts.until(lambda: len(asked) >= 2)
        assert (set(asked), joiner.cluster_id) == ({(2, address(2))}, "")
        await hosts.on(1, hosts.group(1).change(add=dict(asked)))
        asked.clear()
        await asyncio.sleep(10)
        assert (asked, joiner.cluster_id) == ([], hosts.hosts[1].cluster_id)

    play(scenario, size=1)


def test_upgrade_raises_change_refused_error_if_the_state_machine_ignores_the_request():
    class Forgetful(Counter):
        def one(self, data):
            return b""

    async def scenario(hosts):
        group = await hosts.on(1, (await hosts.start(1)).open_group("main", Forgetful(2)))
        with pytest.raises(ChangeRefusedError, match="version is still 1"):
            await hosts.on(1, group.upgrade())

    play(scenario, 1)


def test_disk_error_while_joining_a_cluster_fails_the_host_without_an_unhandled_exception():
    async def scenario(hosts):
        host = await hosts.start(1, "main")
        joiner = await hosts.start(2)
        await asyncio.sleep(1)
        hosts.disks[2].fails_after = 0
        host.add_node(2, address(2))
        await hosts.until(joiner.failure.done)
        assert isinstance(joiner.failure.result(), LogError)
        await asyncio.sleep(1)
        hosts.kill(2)

    play(scenario, 1)  # it fails for an exception that was left to the event loop
