"""Backups of all groups through the admin port."""

from admin_cluster import operated, patient  # noqa: F401
from real_hosts import run

from pyraft.admin import AdminClient
from pyraft.host.backup import verify_all


def test_a_set_is_written_and_replaced(tmp_path):
    async def scenario():
        async with operated(tmp_path, "a", "b", size=1) as nodes:
            async with AdminClient(nodes.servers[1].url) as admin:
                first = await admin.backup_all(tmp_path / "set")
            assert [backup.group for backup in first] == ["a", "b"]
            done = await nodes.at(1, "backup", tmp_path / "set", "--group=a", "--group=b")
            assert (done.code, verify_all(tmp_path / "set")) == (1, first)
            await nodes.hosts[1].groups["b"].propose(b"more")
            done = await nodes.at(1, "backup", tmp_path / "set", "--all", "--json")
            assert (done.code, "unfinished" in done.out.replace(str(tmp_path), "")) == (0, False)
            assert verify_all(tmp_path / "set")[1].index > first[1].index
            assert (await nodes.at(1, "backup", tmp_path / "some", "--group=a", "--group=b")).code == 0
            assert len(verify_all(tmp_path / "some", unlisted=True)) == 2

    run(scenario())
