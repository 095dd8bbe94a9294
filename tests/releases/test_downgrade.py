"""Tests how releases 0.2 and 0.3 open a current data directory with leader priorities, or with the default log."""

import pytest
from released_code import TODAY, V0_2, V0_3, run

pytestmark = pytest.mark.long

LOOK = """
import asyncio, pathlib, sys
from pyraft.host import Host, HostOptions

class Count:
    count = 0
    def apply(self, requests):
        self.count += len(requests)
        return [b""] * len(requests)
    def capture(self): return lambda count=self.count: b"%d" % count
    def install(self, data): self.count = int(data)

async def main():
    log = {"log": "segments"} if "segments" in sys.argv else {}
    options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, data_dir=pathlib.Path(sys.argv[1]), **log)
    async with await Host.open(options) as host:
        group = await host.open_group("g", machine := Count())
        await group.read()
        if "write" in sys.argv:
            await group.change(priorities={1: 5})
            await group.propose(b"x")
            while not group.status().events["snapshot_made"]:  # nobody has asked for it
                await asyncio.sleep(0.01)
        members = group.members
        print(machine.count, members.version, dict(getattr(members, "priorities", {})))

asyncio.run(main())
"""


def look(version, directory, *more):
    return run(version, "-c", LOOK, directory, *more).splitlines()[-1]


def test_directory_with_leader_priorities_opens_in_0_3_and_is_refused_by_0_2(tmp_path):
    written = look(TODAY, tmp_path, "write")
    assert written == "1 2 {1: 5}"
    assert look(V0_3, tmp_path, "segments") == written
    assert "the manifest is not the one that was written" in run(V0_2, "-c", LOOK, tmp_path, "segments", code=1)
    assert look(TODAY, tmp_path) == written


@pytest.mark.parametrize("release", [V0_2, V0_3])
def test_old_release_opens_a_current_data_directory_only_with_the_segments_log_backend(tmp_path, release):
    written = look(TODAY, tmp_path)
    assert "holds a log of the kind segments, and sqlite was asked for" in run(release, "-c", LOOK, tmp_path, code=1)
    assert look(release, tmp_path, "segments") == written
    run(TODAY, "-m", "pyraft", "migrate-log", "--from", "segments", "--to", "sqlite", tmp_path)
    assert "has format 3; this version reads 2" in run(release, "-c", LOOK, tmp_path, code=1)
    run(TODAY, "-m", "pyraft", "migrate-log", "--from", "sqlite", "--to", "segments", tmp_path)
    assert look(release, tmp_path, "segments") == look(TODAY, tmp_path) == written
