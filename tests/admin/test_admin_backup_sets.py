"""Backups of all groups through the admin port."""

import pytest
from admin_cluster import operated, patient  # noqa: F401
from real_hosts import run

from pyraft.admin import AdminClient
from pyraft.host.backup import verify_all


@pytest.mark.slow
def test_backup_all_writes_every_group_and_replaces_an_earlier_set(tmp_path):
    async def scenario():
        async with operated(tmp_path, "a", "b", size=1) as nodes:
            async with AdminClient(nodes.servers[1].url) as admin:
                first = await admin.backup_all(tmp_path / "set")
            assert [backup.group for backup in first] == ["a", "b"]
            await nodes.hosts[1].groups["b"].propose(b"more")
            done = await nodes.at(1, "backup", tmp_path / "set", "--all", "--json")
            assert (done.code, "unfinished" in done.out.replace(str(tmp_path), "")) == (0, False)
            assert verify_all(tmp_path / "set")[1].index > first[1].index
            assert (await nodes.at(1, "backup", tmp_path / "some", "--group=a", "--group=b")).code == 0
            assert len(verify_all(tmp_path / "some", unlisted=True)) == 2

    run(scenario())


@pytest.mark.slow
def test_backing_up_some_groups_into_a_set_keeps_the_backups_of_the_others(tmp_path):
    async def scenario():
        async with operated(tmp_path, "a", "b", "c", size=1) as nodes:
            assert (await nodes.at(1, "backup", tmp_path / "set", "--all")).code == 0
            first = verify_all(tmp_path / "set")
            for name in "bc":
                await nodes.hosts[1].groups[name].propose(b"more")
            done = await nodes.at(1, "backup", tmp_path / "set", "--group=a", "--group=b")
            assert done.code == 0
            assert "only the named ones are new" in done.err
            _, renewed, kept = verify_all(tmp_path / "set")
            assert renewed.index > first[1].index
            assert kept == first[2]

    run(scenario())
