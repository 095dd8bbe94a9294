"""Low disk space fails `pyraft status --check` and triggers early snapshots, while the node keeps serving."""

import asyncio

import pytest
from virtual_hosts import play
from waiting import until

from pyraft.admin import Health, Metrics
from pyraft.admin.state import describe
from pyraft.disk.files import DiskFiles
from pyraft.host import GroupOptions, Host, HostOptions
from pyraft.host.support import disk_space

pytestmark = pytest.mark.slow

MIB = 1 << 20
NO_TAIL = GroupOptions(catch_up_entries=0)


class Blob:
    """Its snapshots have `size` bytes."""

    def __init__(self, size):
        self.size = size
        self.captures = 0

    def apply(self, requests):
        return [b""] * len(requests)

    def capture(self):
        self.captures += 1
        return lambda: bytes(self.size)

    def install(self, data):
        self.size = len(data)


async def start(hosts, free, options=NO_TAIL):
    """Return the state machine of a node that has a snapshot of 2 MiB, and `free` MiB on its disk."""
    host, blob = await hosts.start(1), Blob(2 * MIB)
    group = await hosts.on(1, host.open_group("main", blob, options=options))
    await hosts.propose(1)
    await hosts.on(1, group.snapshot())
    hosts.disks[1].files.free = lambda: free * MIB
    blob.captures = 0
    return blob


async def write(hosts, mebibytes):
    """Return the number of snapshots that were made meanwhile."""
    before = hosts.group(1).status().events["snapshot_made"]
    for _ in range(mebibytes):
        await hosts.propose(1, bytes(MIB - 1000))
        await asyncio.sleep(1)
    return hosts.group(1).status().events["snapshot_made"] - before


@pytest.mark.parametrize(("free", "found"), [(71, []), (69, [("low_space", False, True)])])
def test_low_disk_space_is_reported_as_a_problem_but_the_node_stays_ready(free, found):
    async def scenario(hosts):
        await start(hosts, free)
        host = hosts.hosts[1]
        state = await hosts.on(1, describe(host, ()))
        assert [(one.code, one.bars_serving, one.bars_stopping) for one in state.problems] == found
        assert not await hosts.on(1, Health(host).problem())
        read = Metrics(host).registry.get_sample_value
        assert read("pyraft_disk_free_bytes") == free * MIB
        assert read("pyraft_disk_needed_bytes") // MIB == 70
        await hosts.on(1, host.close_group("main"))
        assert read("pyraft_disk_needed_bytes") == 64 * MIB

    play(scenario, 1)


@pytest.mark.parametrize(
    ("sizes", "needed", "without_first"), [((2, 2), 74, 70), ((3, 1, 2), 79, 72), ((1, 3), 75, 73)]
)
def test_the_free_disk_space_that_a_host_needs_accounts_for_the_snapshot_of_every_open_group(
    sizes, needed, without_first
):
    async def scenario(hosts):
        host = await hosts.start(1)
        for number, size in enumerate(sizes):
            group = await hosts.on(1, host.open_group(f"g{number}", Blob(size * MIB), options=NO_TAIL))
            await hosts.propose(1, name=f"g{number}")
            await hosts.on(1, group.snapshot())
        hosts.disks[1].files.free = lambda: (needed - 1) * MIB
        read = Metrics(host).registry.get_sample_value
        # A host needs 64 MiB of free space, plus its largest snapshot, plus twice the sum of all its snapshots.
        assert read("pyraft_disk_needed_bytes") // MIB == needed
        assert [one.code for one in (await hosts.on(1, describe(host, ()))).problems] == ["low_space"]
        await hosts.on(1, host.close_group("g0"))
        assert read("pyraft_disk_needed_bytes") // MIB == without_first

    play(scenario, 1)


def test_a_disk_that_cannot_report_free_space_yields_no_figure_and_no_error():
    def fail():
        raise OSError("not supported")

    async def scenario(hosts):
        host = await hosts.start(1, "main")
        assert Metrics(host).registry.get_sample_value("pyraft_disk_free_bytes") is None
        hosts.disks[1].files.free = fail
        assert disk_space(host) is None

    play(scenario, 1)


@pytest.mark.parametrize(
    ("free", "options", "made"),
    [(30, NO_TAIL, 2), (100, NO_TAIL, 0), (2, NO_TAIL, 0), (30, GroupOptions(catch_up_bytes=8 * MIB), 0)],
    ids=["low", "enough", "does not fit", "frees too little"],
)
def test_low_space_triggers_an_early_snapshot_only_if_it_fits_and_frees_enough(free, options, made):
    async def scenario(hosts):
        blob = await start(hosts, free, options)
        assert await write(hosts, 9) == made
        assert blob.captures == made

    play(scenario, 1)


def test_a_snapshot_triggered_by_low_space_is_abandoned_if_too_large_and_delays_no_regular_snapshot():
    async def scenario(hosts):
        blob = await start(hosts, 30, GroupOptions(catch_up_entries=0, snapshot_bytes=5 * MIB))
        blob.size = 8 * MIB
        assert await write(hosts, 5) == 0
        assert blob.captures == 1
        assert not hosts.group(1).status().snapshot_problem
        assert await write(hosts, 1) == 1

    play(scenario, 1)


def test_a_follower_low_on_disk_space_still_installs_a_small_snapshot():
    async def scenario(hosts):
        options = GroupOptions(snapshot_entries=5, catch_up_entries=0, slow_follower_bytes=0)
        await hosts.start_all("main", options=options)
        await hosts.lead(1)
        hosts.kill(3)
        for _ in range(20):
            await hosts.propose(1)
        await asyncio.sleep(3)
        hosts.disks[3].files.free = lambda: MIB
        await hosts.start(3, "main", options=options)
        await hosts.until(lambda: hosts.group(3).status().events["snapshot_installed"])

    play(scenario)


def test_the_log_keeps_no_spare_files_while_space_is_low(tmp_path, monkeypatch):
    async def scenario():
        options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, data_dir=tmp_path)
        async with await Host.open(options) as host:
            group = await host.open_group("main", Blob(10), options=NO_TAIL)
            await group.campaign()
            for _ in range(12):
                await group.propose(bytes(MIB))
            monkeypatch.setattr(DiskFiles, "free", lambda _: 30 * MIB)
            await group.propose(b"awake")
            await until(lambda: group.status().events["snapshot_made"])
            for _ in range(3):
                await group.propose(bytes(MIB))

    asyncio.run(scenario())
    assert sum(path.stat().st_size for path in tmp_path.rglob("*")) < 9 * MIB
