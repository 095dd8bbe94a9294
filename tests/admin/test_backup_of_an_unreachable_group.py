"""The sign by which docs/reference/operations.md lets an operator notice an incomplete backup directory."""

import pytest
from admin_cluster import operated, patient  # noqa: F401
from real_hosts import run

from pyraft.host.backup import verify_all


@pytest.mark.slow
def test_backup_of_all_groups_succeeds_without_an_unreachable_group_and_its_output_shows_that(tmp_path):
    async def scenario():
        async with operated(tmp_path, "shared") as nodes:
            await (await nodes.open_group(3, "alone", founders=[3])).propose(b"x")
            await nodes.settle()
            assert "group alone:" in (await nodes.at(1, "backup", tmp_path / "set", "--all")).out
            await nodes.stop(3)
            done = await nodes.at(1, "backup", tmp_path / "set", "--all")
            assert (done.code, "group alone:" in done.out) == (0, False)
            assert [backup.group for backup in verify_all(tmp_path / "set")] == ["shared"]
            assert (tmp_path / "set" / "alone.backup.old").exists()

    run(scenario())
