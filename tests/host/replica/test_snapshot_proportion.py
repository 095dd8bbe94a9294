"""The default snapshot policy: the log grows to four times the last snapshot, unless its replay would take long."""

import asyncio
import copy
import pickle
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path

import pytest
from durable_sums import Sums
from real_hosts import TICK, Cluster, cluster, run
from waiting import until

from examples.raftexample.settings import parse
from pyraft.disk import policy
from pyraft.disk.policy import Unset
from pyraft.host import Group, GroupOptions, Host, HostOptions, Request

ROCKSDB = pytest.param("rocksdb", marks=pytest.mark.skipif(not find_spec("rocksdict"), reason="needs rocksdict"))
STATE = 100_000
REQUEST = bytes(10_000)
"""The log has four times the state with the 40th."""
BY_ENTRIES = GroupOptions(snapshot_entries=Unset(5), catch_up_entries=0, slow_follower_bytes=0)
BY_BYTES = GroupOptions(snapshot_bytes=Unset(45_000))


def are_unset(options):
    return isinstance(options.snapshot_entries, Unset), isinstance(options.snapshot_bytes, Unset)


class Large:
    """A state of a fixed size."""

    def __init__(self) -> None:
        self.size = STATE
        self.seconds = 0.0

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        time.sleep(self.seconds * len(requests))
        return [b""] * len(requests)

    def capture(self) -> Callable[[], bytes]:
        return lambda: bytes(self.size)

    def install(self, data: bytes) -> None:
        pass


@asynccontextmanager
async def opened(
    directory: Path | None, options: GroupOptions, machine: object = None, log: str = ""
) -> AsyncIterator[Group]:
    """A group of one member, which has a snapshot."""
    place = {"founders": {1: "127.0.0.1:1"}, "listen": "127.0.0.1:0", "data_dir": directory}
    async with await Host.open(HostOptions(cluster="c", node=1, log=log, tick_seconds=TICK, **place)) as host:
        group = await host.open_group("main", machine or Large(), options=options)
        if not group.status().snapshot_index:
            await group.propose(b"a 1")
            await group.snapshot()
        yield group


async def requests_until_snapshot(group: Group, most: int = 100, request: bytes = REQUEST) -> int | None:
    """Return after how many requests there is another snapshot; None if there is none after `most`."""
    before = group.status().snapshot_index
    for count in range(1, most + 1):
        await group.propose(request)
        await until(lambda: group.driver.applier.snapshots.is_idle)
        if group.status().snapshot_index > before:
            return count
    return None


def counts(directory: Path | None, options: GroupOptions, machine: object = None, log: str = "") -> list[int | None]:
    """Return the requests before each of two snapshots."""

    async def scenario() -> list[int | None]:
        async with asyncio.timeout(60), opened(directory, options, machine, log) as group:
            return [await requests_until_snapshot(group) for _ in range(2)]

    return asyncio.run(scenario())


def test_default_snapshot_limits_are_distinguishable_from_equal_explicit_values() -> None:
    options = GroupOptions()
    assert (options.snapshot_entries, options.snapshot_bytes) == (10_000, 16 << 20)
    assert "snapshot_entries=10000," in repr(options)
    for same in (options, replace(options, idle_ticks=0), copy.deepcopy(options), pickle.loads(pickle.dumps(options))):
        assert are_unset(same) == (True, True)
    assert are_unset(GroupOptions(snapshot_entries=10_000)) == (False, True)
    assert are_unset(GroupOptions(snapshot_bytes=16 << 20)) == (True, False)


def test_raftexample_snapshot_count_is_none_unless_the_flag_is_given() -> None:
    assert parse([], {}).snapshot_count is None
    assert parse(["--snapshot-count", "10000"], {}).snapshot_count == 10_000


@pytest.mark.slow
@pytest.mark.parametrize("log", ["segments", ROCKSDB])
@pytest.mark.parametrize("options", [BY_ENTRIES, BY_BYTES], ids=["entries", "bytes"])
def test_next_snapshot_is_taken_when_the_log_is_four_times_the_size_of_the_last_snapshot(
    tmp_path: Path, options: GroupOptions, log: str
) -> None:
    assert counts(tmp_path, options, log=log) == [40, 40]


@pytest.mark.slow
def test_a_small_state_is_snapshotted_at_the_default_entry_limit(tmp_path: Path) -> None:
    machine = Large()
    machine.size = 10
    assert counts(tmp_path, BY_ENTRIES, machine) == [5, 5]


@pytest.mark.slow
def test_the_snapshot_threshold_follows_the_size_of_the_latest_snapshot(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with opened(tmp_path, BY_ENTRIES, machine := Large()) as group:
            machine.size = STATE // 2
            assert [await requests_until_snapshot(group) for _ in range(2)] == [40, 20]

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "count"),
    [
        (replace(BY_BYTES, snapshot_entries=7), 7),
        (replace(BY_ENTRIES, snapshot_bytes=75_000), 8),
        (replace(BY_BYTES, snapshot_entries=1000), 40),
        (GroupOptions(snapshot_entries=60), 60),
    ],
)
def test_an_explicit_limit_triggers_a_snapshot_regardless_of_the_state_size(
    tmp_path: Path, options: GroupOptions, count: int
) -> None:
    assert counts(tmp_path, options) == [count] * 2


@pytest.mark.slow
def test_a_log_held_in_memory_is_snapshotted_at_the_default_entry_limit(tmp_path: Path) -> None:
    assert counts(tmp_path, BY_ENTRIES, log="sqlite") == counts(None, BY_ENTRIES) == [5, 5]


@pytest.mark.slow
def test_a_durable_state_machine_is_snapshotted_at_the_default_entry_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(policy, "LOG_PER_SNAPSHOT", 1 << 30)

    async def scenario() -> None:
        async with opened(tmp_path / "node", BY_ENTRIES, machine) as group:
            assert await requests_until_snapshot(group, request=b"a 1") == 5

    machine = Sums(tmp_path / "state")
    try:
        run(scenario())
    finally:
        machine.close()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "value"), [("_READ_SECONDS_PER_ENTRY", 0.51), ("_READ_BYTES_PER_SECOND", 20_000)])
def test_a_log_that_is_slow_to_read_is_snapshotted_earlier(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: float
) -> None:
    monkeypatch.setattr(policy, name, value)
    assert counts(tmp_path, BY_ENTRIES) == [10, 10]


@pytest.mark.slow
def test_a_log_that_is_slow_to_apply_is_snapshotted_earlier(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(policy, "REPLAY_SECONDS", 0.4)
    machine = Large()
    machine.seconds = 0.02
    assert all(count is not None and 5 < count <= 20 for count in counts(tmp_path, BY_ENTRIES, machine))


@pytest.mark.slow
def test_snapshot_seconds_triggers_a_snapshot_regardless_of_the_log_size(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with opened(tmp_path, replace(BY_ENTRIES, snapshot_seconds=0.05)) as group:
            before = group.status().snapshot_index
            await group.propose(REQUEST)
            await until(lambda: group.status().snapshot_index > before)

    run(scenario())


@pytest.mark.slow
def test_progress_toward_the_next_snapshot_survives_a_restart(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with opened(tmp_path, BY_ENTRIES) as group:
            before = group.status().snapshot_index
            assert await requests_until_snapshot(group, 25) is None
        async with opened(tmp_path, BY_ENTRIES) as group:
            assert group.status().snapshot_index == before
            assert await requests_until_snapshot(group) == 15

    run(scenario())


@pytest.mark.slow
def test_a_snapshot_received_from_the_leader_sets_the_followers_snapshot_threshold(tmp_path: Path) -> None:
    async def open_group(nodes: Cluster, id: int) -> Group:
        return await nodes.hosts[id].open_group("main", Large(), options=replace(BY_ENTRIES, request_seconds=20))

    async def scenario() -> None:
        async with cluster(tmp_path) as nodes:
            early = [await open_group(nodes, id) for id in (1, 2)]
            for group in early:
                await group.propose(b"1")
            for group in early:
                await group.snapshot()
            late = await open_group(nodes, 3)
            await until(lambda: late.status().snapshot_index > 0)
            assert await requests_until_snapshot(late) in (39, 40)

    run(scenario())
