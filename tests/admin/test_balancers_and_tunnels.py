"""Commands whose address leads to changing nodes, or to only one of them."""

import pytest
from admin_cluster import http, operated, patient  # noqa: F401
from msgspec.structs import replace
from real_hosts import run
from waiting import until

from pyraft.admin import AdminClient, RefusedError
from pyraft.host import Group

pytestmark = pytest.mark.slow


def test_only_the_named_node_drains_or_ends_its_drain(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main") as nodes, AdminClient(nodes.servers[2].url) as admin:
            misrouted = replace(admin.find_node(await admin.status()), admin=nodes.servers[3].url)
            with pytest.raises(RefusedError, match="for node '2' has reached node 3") as raised:
                await admin.drain(misrouted)
            assert raised.value.code == "wrong_node"
            for named in ("", "three", "3, 2"):
                assert (await http("POST", f"{misrouted.admin}/-/drain", headers={"Pyraft-Node": named}))[0] == 409
            assert not any(host.is_draining for host in nodes.hosts.values())
            await admin.drain(3)
            with pytest.raises(RefusedError):
                await admin.end_drain(misrouted)
            assert nodes.hosts[3].is_draining
            assert (await http("DELETE", f"{misrouted.admin}/-/drain"))[0] == 200
            assert not nodes.hosts[3].is_draining

    run(scenario())


def test_another_node_makes_a_snapshot_or_backup_only_if_any_node_will_do(tmp_path, monkeypatch):
    sources, backup = [], Group.backup
    monkeypatch.setattr(Group, "backup", lambda group, **more: sources.append(group.driver.id) or backup(group, **more))

    async def scenario():
        async with operated(tmp_path, "main") as nodes, AdminClient(nodes.servers[1].url) as admin:
            (group,) = (await admin.status()).groups
            first, second, third = sorted(group.replicas, key=lambda one: one.node)
            misrouted = replace(first, admin=third.admin)
            balanced = replace(group, replicas=[misrouted])
            differing = replace(group, replicas=[misrouted, second, replace(third, admin="", differing=(1, 2))])
            with pytest.raises(RefusedError, match="has reached node 3"):
                await admin.snapshot(group=balanced, node=1)
            await admin.backup(tmp_path / "backup", group=differing)
            await admin.backup(tmp_path / "backup", group=balanced)
            assert sources == [2, 3]
            assert (await admin.snapshot(group=balanced))[0] == 3

    run(scenario())


def test_status_check_passes_and_names_each_node_that_it_did_not_examine(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main", serve=False) as nodes:
            await nodes.serve(1)
            group = nodes.hosts[1].groups["main"]
            await until(lambda: not any(map(group.why_unfit, nodes.hosts)))
            done = await nodes.at(1, "status", "--check")
            assert done.code == 0
            assert [line for line in done.out.splitlines() if line.startswith("unknown:")] == [
                f"unknown: node {id} was not examined for problems or open ports: its admin port is unknown"
                for id in (2, 3)
            ]

    run(scenario())
