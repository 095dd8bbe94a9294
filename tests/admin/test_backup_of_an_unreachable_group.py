"""A backup of all groups into a used directory, while a member is down."""

import pytest
from admin_cluster import operated, patient  # noqa: F401
from real_hosts import run

from pyraft.admin import AdminClient
from pyraft.host.backup import verify_all


@pytest.mark.slow
@pytest.mark.parametrize("is_command", [True, False])
def test_group_of_a_member_that_is_down_keeps_its_earlier_file_and_a_destroyed_one_does_not(
    tmp_path, caplog, is_command
):
    said = []

    async def back_up(nodes):
        if is_command:
            done = await nodes.at(1, "backup", tmp_path / "set", "--all")
            assert done.code == (0 if 3 in nodes.hosts else 3)
            said.append(done.err)
        else:
            async with AdminClient(nodes.servers[1].url) as admin:
                await admin.backup_all(tmp_path / "set")
        return {backup.group: backup for backup in verify_all(tmp_path / "set")}

    async def scenario():
        async with operated(tmp_path, "shared", "destroyed") as nodes:
            await (await nodes.open_group(3, "alone", founders=[3])).propose(b"x")
            await nodes.settle()
            first = await back_up(nodes)
            await nodes.stop(3)
            for id in (1, 2):
                await nodes.hosts[id].destroy_group("destroyed")
            await nodes.settle()
            await nodes.group(1, "shared").propose(b"more")
            second = await back_up(nodes)
            assert (sorted(second), second["alone"]) == (["alone", "shared"], first["alone"])
            assert second["shared"].index > first["shared"].index
            assert "group alone: no voter answers" in (said[-1] if is_command else caplog.text)
            assert (tmp_path / "set" / "destroyed.backup.old").exists()

    run(scenario())
