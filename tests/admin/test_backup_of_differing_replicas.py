"""If replicas differ, a backup comes from one that agrees with a quorum, or with a warning."""

import pytest
from admin_cluster import Operated, patient  # noqa: F401
from host_cluster import Notebook
from real_hosts import run
from waiting import until

pytestmark = pytest.mark.slow


class Flavoured(Notebook):
    def __init__(self, flavour):
        super().__init__()
        self.state = f"flavour {flavour}".encode()

    def digest(self):
        return self.state

    def capture(self):
        return lambda: self.state


@pytest.mark.parametrize(
    ("flavours", "admins", "saved", "warns"),
    [("aab", [1, 2, 3], b"a", False), ("aab", [3], b"b", True), ("abc", [1, 2, 3], b"c", True)],
)
def test_a_backup_via_a_diverged_replica_takes_the_quorums_state_or_warns(
    tmp_path, caplog, flavours, admins, saved, warns
):
    async def scenario():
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
            for flags in ([], ["--stale"]):
                caplog.clear()
                done = await nodes.at(3, "backup", tmp_path / "backup", *flags)
                if saved == b"b" and not flags:  # Only the outvoted replica can be asked.
                    assert (done.code, "--stale" in done.err) == (3, True)
                    continue
                assert done.code == 0
                assert b"flavour " + saved in (tmp_path / "backup").read_bytes()
                assert ("THE BACKUP MAY BE WRONG" in caplog.text) == warns
        finally:
            await nodes.close()

    run(scenario())
