"""Backups of all groups through the admin port."""

import pytest
from admin_cluster import Operated, operated, patient, pyraft  # noqa: F401
from real_hosts import run

from pyraft.admin import AdminClient, RefusedError
from pyraft.host.backup import save_all, verify_all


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


@pytest.mark.slow
@pytest.mark.parametrize(("way_out", "saved"), [("open", ["a", "b"]), ("destroy", ["a"])])
def test_backup_of_all_groups_is_refused_until_a_stored_group_is_opened_or_destroyed(tmp_path, way_out, saved):
    async def scenario():
        async with operated(tmp_path, "a", "b", size=1) as nodes:
            await nodes.stop(1)
            host = await nodes.start(1, "a")
            await nodes.serve(1)
            assert host.unopened_groups == ["b"]
            with pytest.raises(ValueError, match="stores group b, but has not opened it"):
                await save_all(host, tmp_path / "set")
            async with AdminClient(nodes.servers[1].url) as admin:
                with pytest.raises(RefusedError, match="node 1 stores group b"):
                    await admin.backup_all(tmp_path / "set", stale=True)
                assert (await admin.status("a")).unseen == []
            done = await nodes.at(1, "backup", tmp_path / "set", "--all")
            assert (done.code, "node 1 stores group b" in done.err, "--group" in done.err) == (1, True, True)
            assert not (tmp_path / "set").exists()
            assert (await nodes.at(1, "backup", tmp_path / "a.backup", "--group=a")).code == 0
            await (nodes.open_group(1, "b") if way_out == "open" else host.destroy_group("b"))
            await save_all(host, tmp_path / "own")
            assert (await nodes.at(1, "backup", tmp_path / "set", "--all")).code == 0
            assert [backup.group for backup in verify_all(tmp_path / "set")] == saved

    run(scenario())


@pytest.mark.slow
def test_group_that_only_one_member_has_closed_is_backed_up_from_another(tmp_path):
    async def scenario():
        async with operated(tmp_path, "a", "b") as nodes:
            await nodes.hosts[1].close_group("b")
            assert (await nodes.at(1, "backup", tmp_path / "set", "--all")).code == 0
            assert len(verify_all(tmp_path / "set")) == 2

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(("way_out", "saved"), [("list its port", ["a", "b"]), ("unlist it", ["a"])])
def test_backup_of_all_groups_is_refused_if_an_initial_member_shares_no_group(tmp_path, way_out, saved):
    async def scenario():
        nodes = Operated(tmp_path, 2)
        try:
            for id, name in enumerate("ab", 1):
                await nodes.start(id)
                await nodes.open_group(id, name, founders=[id])
                await nodes.serve(id)
            await nodes.settle()
            done = await nodes.at(1, "backup", tmp_path / "set", "--all")
            assert (done.code, "initial member node 2" in done.err) == (1, True)
            if way_out == "unlist it":
                for id in (2, 1):
                    await nodes.stop(id)
                await nodes.start(1, "a", founders={1: nodes.addresses[1]})
                await nodes.serve(1)
            ports = ",".join(server.address for server in nodes.servers.values())
            assert (await pyraft("backup", tmp_path / "set", "--all", "--admin", ports)).code == 0
            assert [backup.group for backup in verify_all(tmp_path / "set")] == saved
        finally:
            await nodes.close()

    run(scenario())


@pytest.mark.slow
def test_initial_member_that_was_removed_does_not_stop_backups(tmp_path):
    async def scenario():
        async with operated(tmp_path, "a") as nodes:
            await nodes.group(1, "a").change(remove=[3])
            await nodes.stop(3)
            assert (await nodes.at(1, "backup", tmp_path / "set", "--all")).code == 0

    run(scenario())


@pytest.mark.slow
def test_backup_of_all_groups_warns_that_it_omits_the_groups_of_a_node_that_is_down(tmp_path):
    async def scenario():
        async with operated(tmp_path, "a") as nodes:
            await nodes.open_group(3, "b", founders=[3])
            await nodes.settle()
            done = await nodes.at(1, "backup", tmp_path / "monday", "--all")
            assert (done.code, "not reached" in done.err, len(verify_all(tmp_path / "monday"))) == (0, False, 2)
            await nodes.stop(3)
            await nodes.settle()
            done = await nodes.at(1, "backup", tmp_path / "tuesday", "--all")
            assert (done.code, "nodes 3 were not reached" in done.err) == (0, True)
            assert [backup.group for backup in verify_all(tmp_path / "tuesday")] == ["a"]

    run(scenario())
