"""The admin commands report releases and failed snapshots, and upgrade the protocol version."""

from __future__ import annotations

import pytest
from admin_cluster import http, operated, patient  # noqa: F401
from host_cluster import Notebook
from real_hosts import QUICK, run
from waiting import until

from pyraft import __version__
from pyraft.admin import AdminClient, RefusedError, Upgraded
from pyraft.host import Versions


@pytest.mark.slow
def test_status_reports_the_release_of_nodes_without_a_reachable_admin_port(tmp_path):
    async def releases(nodes):
        return [(one["state"], one["release"]) for one in (await nodes.at(1, "status", "--json")).json["nodes"]]

    async def scenario():
        async with operated(tmp_path, "main", serve=False) as nodes:
            await nodes.serve(1)
            await nodes.hosts[2].drain()
            await until(lambda: all(map(nodes.hosts[1].release_of, (1, 2, 3))))
            assert await releases(nodes) == [("up", __version__)] * 3
            await nodes.stop(3)
            assert (await releases(nodes))[2][1] == __version__
            assert nodes.hosts[1].release_of(9) == ""

    run(scenario())


class Leveled(Notebook):
    def __init__(self, version, level):
        super().__init__()
        self.versions = Versions(version)
        self.format_levels = Versions(level, name="level", prefix=b"\xfflevel")

    @property
    def version(self):
        return max([1, *filter(None, map(self.versions.requested, self.lines))])

    @property
    def format_level(self):
        return max([1, *filter(None, map(self.format_levels.requested, self.lines))])


async def deploy(nodes, version, levels):
    for id, level in levels.items():
        if "main" in nodes.hosts[id].groups:
            await nodes.hosts[id].close_group("main")
        await nodes.hosts[id].open_group("main", Leveled(version, level), options=QUICK)
    for group in map(nodes.group, levels):
        await until(
            lambda group=group: group.level_status().members == levels and group.supported("version") == version
        )
        await group.read()


@pytest.mark.slow
def test_upgrade_raises_the_protocol_version_only_once_all_members_support_it(tmp_path):
    async def scenario():
        async with operated(tmp_path, size=2) as nodes:
            await deploy(nodes, 1, {1: 1, 2: 2})
            for id in (1, 2):
                done = await nodes.at(id, "upgrade", "--json")
                assert (done.code, done.json["outcome"]) == (1, "refused")
                assert "members [1] have not announced protocol version 2" in done.err
            async with AdminClient(nodes.servers[1].address) as client:
                with pytest.raises(RefusedError, match="new release"):
                    await client.upgrade()
                assert await client.upgrade(1) == 1
                assert (await client.status()).hints == []

            await deploy(nodes, 2, {1: 1, 2: 2})
            done = await nodes.at(1, "upgrade")
            assert done.code == 0
            assert "version 2 is active; protocol version 1 stays active; members [1] lack" in done.out

            await deploy(nodes, 2, {1: 2, 2: 2})
            assert (await nodes.at(1, "upgrade", 2)).out == "group main: version 2 is already active\n"
            await nodes.settle()
            done = await nodes.at(1, "status", "--check")
            assert done.code == 0
            assert "protocol version 1 active" in done.out
            assert "no problems\nhint: group main: all members support protocol version 2" in done.out
            (result,) = (await nodes.at(2, "upgrade", "--json")).json["results"]
            expected = {"outcome": "done", "version": 2, "level": 2, "raised": ["level"], "lacking": []}
            assert result == {"group": "main", **expected}
            assert (await nodes.at(1, "upgrade")).out.endswith("; protocol version 2 is already active\n")
            said = (await nodes.at(1, "status")).out
            assert ("protocol version 2 active" in said, "hint" in said) == (True, False)
            async with AdminClient(nodes.servers[1].address) as client:
                assert await client.upgrade_with_report() == Upgraded(2, 2, [], [])

    run(scenario())


class Unsaved(Notebook):
    problem = "Shop.stock does not fit"

    def capture(self):
        encode = super().capture()

        def checked():
            if self.problem:
                raise OSError(self.problem)
            return encode()

        return checked


@pytest.mark.slow
def test_a_snapshot_that_fails_is_shown_with_its_reason(tmp_path):
    async def scenario():
        async with operated(tmp_path, size=1) as nodes:
            machine = Unsaved()
            group = await nodes.hosts[1].open_group("main", machine, options=QUICK)
            await group.propose(b"line")
            done = await nodes.at(1, "backup", tmp_path / "b")
            assert (done.code, done.err) == (
                3,
                f"pyraft: group main: node 1 could not make a backup: {machine.problem}\n",
            )
            await nodes.at(1, "snapshot", "--timeout=0.1")
            await until(lambda: group.status().snapshot_problem)
            for command in (("snapshot", "--timeout=0.1"), ("status", "--check")):
                done = await nodes.at(1, *command)
                assert done.code == 1
                assert machine.problem in done.out + done.err
            _, metrics = await http("GET", f"{nodes.servers[1].url}/metrics")
            assert 'pyraft_snapshot_problem{group="main"} 1.0' in metrics
            assert "pyraft_groups_with_snapshot_problem 1.0" in metrics

            machine.problem = ""
            assert (await nodes.at(1, "snapshot")).code == 0
            assert (await nodes.at(1, "status", "--check")).code == 0

    run(scenario())
