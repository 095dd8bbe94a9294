"""If replicas differ, a backup comes from one that agrees with a quorum. Any other replaces no earlier backup."""

import math
from contextlib import asynccontextmanager

import pytest
from admin_cluster import Operated, patient  # noqa: F401
from host_cluster import Notebook
from real_hosts import run
from waiting import until

from pyraft.admin import AdminClient
from pyraft.host import NotServedError
from pyraft.host.backup import save, save_all

pytestmark = pytest.mark.slow


class Flavoured(Notebook):
    def __init__(self, flavour):
        super().__init__()
        self.state = f"flavour {flavour}".encode()

    def digest(self):
        return self.state

    def capture(self):
        return lambda: self.state


@asynccontextmanager
async def flavoured(tmp_path, flavours, admins):
    nodes = Operated(tmp_path, 3)
    try:
        for id, flavour in enumerate(flavours, 1):
            await nodes.start(id)
            await nodes.hosts[id].open_group("main", Flavoured(flavour))
        for id in admins:
            await nodes.serve(id)
        await nodes.settle()
        views = [host.groups["main"] for host in nodes.hosts.values()]
        expected = [3 - flavours.count(flavour) for flavour in flavours]
        await nodes.group(1).read()
        await until(lambda: [len(view.status().differing) for view in views] == expected)
        yield nodes
    finally:
        await nodes.close()


@pytest.mark.parametrize(
    ("flavours", "admins", "saved", "warns"),
    [("aab", [1, 2, 3], b"a", False), ("aab", [3], b"b", True), ("abc", [1, 2, 3], b"c", True)],
)
def test_a_backup_via_a_diverged_replica_takes_the_quorums_state_or_exits_with_3(
    tmp_path, flavours, admins, saved, warns
):
    async def scenario():
        async with flavoured(tmp_path, flavours, admins) as nodes:
            for flags in ([], ["--stale"]):
                done = await nodes.at(3, "backup", tmp_path / "backup", *flags)
                if saved == b"b" and not flags:  # Only the outvoted replica can be asked.
                    assert (done.code, "--stale" in done.err) == (3, True)
                    continue
                assert b"flavour " + saved in (tmp_path / "backup").read_bytes()
                assert (done.code, "THE BACKUP MAY BE WRONG" in done.err) == (3 if warns else 0, warns)

    run(scenario())


def test_admin_client_logs_its_doubt_about_a_backup(tmp_path, caplog):
    async def scenario():
        async with flavoured(tmp_path, "abc", [1, 2, 3]) as nodes, AdminClient(nodes.servers[1].url) as admin:
            await admin.backup(tmp_path / "backup")
            assert "group main: THE BACKUP MAY BE WRONG" in caplog.text

    run(scenario())


@pytest.mark.parametrize(("name", "flags"), [("main.backup", []), ("", ["--all"])])
def test_state_that_no_quorum_shares_replaces_an_earlier_backup_only_on_request(tmp_path, name, flags):
    place = tmp_path / "set" / name
    (tmp_path / "set").mkdir()

    def saved():
        return (tmp_path / "set" / "main.backup").read_bytes()

    async def scenario():
        async with flavoured(tmp_path, "abc", [1, 2, 3]) as nodes:

            async def from_python(**how):
                await (save_all(nodes.hosts[2], place, **how) if flags else save(nodes.group(2), place, **how))

            assert (await nodes.at(1, "backup", place, *flags, "--json")).json["results"][0]["code"] == "doubtful"
            assert (tmp_path / "set" / "contents.json").exists() == bool(flags)
            done = await nodes.at(3, "backup", place, *flags)
            assert (done.code, "no quorum shares" in done.err, "--stale" in done.err) == (3, True, True)
            with pytest.raises(NotServedError, match="no quorum shares the state of node 2"):
                await from_python()
            assert b"flavour a" in saved()
            await from_python(max_age=math.inf)
            assert b"flavour b" in saved()
            assert (await nodes.at(3, "backup", place, *flags, "--stale")).code == 3
            assert b"flavour b" not in saved()

    run(scenario())
