"""Saving a durable state machine in a thread: the node keeps running, and nothing uses the state meanwhile."""

from __future__ import annotations

import asyncio
import errno
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from durable_sums import Sums
from host_cluster import life_of
from real_hosts import TICK, free_addresses, run
from waiting import until

from pyraft.host import Group, GroupOptions, Host, HostOptions, NotServedError, Request
from pyraft.host.base.requests import Batch, Item, Registration
from pyraft.host.replica.machine.machine_owner import MachineOwner
from pyraft.host.replica.machine.state import ReplicaState
from pyraft.host.snapshots.store import SnapshotStore
from raftpb import Entry, EntryType


class SlowSums(Sums):
    """Commits when it is allowed to."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.may_save = threading.Event()
        self.may_save.set()
        self.saves = 0
        self.is_saving = False
        self.synced_after = 0
        """Commits before the last `sync`."""

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        assert not self.is_saving
        return super().apply(requests)

    def save(self, saved: bytes) -> None:
        self.is_saving = True
        assert self.may_save.wait(10)
        super().save(saved)
        self.saves += 1
        self.is_saving = False

    def sync(self) -> None:
        self.synced_after = self.saves
        super().sync()


async def open_alone(directory: Path, sums: Sums) -> tuple[Host, Group]:
    founders = dict(enumerate(free_addresses(1), 1))
    host = await Host.open(
        HostOptions(cluster="c", node=1, founders=founders, data_dir=directory / "data", tick_seconds=TICK)
    )
    return host, await host.open_group("sums", sums, options=GroupOptions(catch_up_entries=0))


@pytest.mark.slow
def test_nothing_is_applied_while_the_state_machine_saves(tmp_path: Path) -> None:
    """While a state machine saves its state to disk, new requests are still committed to the Raft log. They are applied
    and answered only after the save ends.
    """

    async def scenario() -> None:
        sums = SlowSums(tmp_path / "sums")
        host, group = await open_alone(tmp_path, sums)
        await group.propose(b"a 1")
        sums.may_save.clear()
        await until(lambda: sums.is_saving)
        log = group.driver.storage
        before = log.last_index()
        asked = [asyncio.ensure_future(group.propose(b"a 1")) for _ in range(3)]
        reading = asyncio.ensure_future(group.read())
        await until(lambda: log.last_index() > before and group.driver.node.status().commit == log.last_index())
        await asyncio.sleep(20 * TICK)
        assert not any(one.done() for one in (*asked, reading))
        sums.may_save.set()
        assert await asyncio.gather(*asked) == [b"2", b"3", b"4"]
        await reading
        await host.close()
        sums.close()

    run(scenario())


@pytest.mark.slow
def test_the_log_is_compacted_only_after_the_state_machine_has_saved(tmp_path: Path) -> None:
    async def scenario() -> None:
        sums = SlowSums(tmp_path / "sums")
        host, group = await open_alone(tmp_path, sums)
        await group.propose(b"a 1")
        sums.may_save.clear()
        snapshot = asyncio.ensure_future(group.snapshot())
        await asyncio.sleep(10 * TICK)
        assert group.driver.storage.first_index() == 1
        sums.may_save.set()
        await snapshot
        assert group.driver.storage.first_index() > 1
        assert sums.synced_after > 0
        await host.close()
        sums.close()

    run(scenario())


@pytest.mark.slow
def test_a_failed_save_stops_the_host_before_more_is_applied(tmp_path: Path) -> None:
    """If a state machine fails to save its state, what is on its disk is unknown. The node must stop, so that no later
    request is answered from that state.
    """

    async def scenario() -> None:
        sums = SlowSums(tmp_path / "sums")
        host, group = await open_alone(tmp_path, sums)
        await group.propose(b"a 1")
        applied = sums.applied

        begun, is_committed = asyncio.Event(), threading.Event()
        loop, log = asyncio.get_running_loop(), group.driver.storage

        def fail(saved: bytes) -> None:
            loop.call_soon_threadsafe(begun.set)
            assert is_committed.wait(10)
            raise OSError(errno.EIO, "no")

        sums.save = fail  # type: ignore[method-assign]
        await begun.wait()
        before = log.last_index()
        group.submit(b"a 1")
        await until(lambda: group.driver.node.status().commit > before)
        is_committed.set()
        assert "could not be saved" in str(await host.failure)
        await asyncio.sleep(5 * TICK)
        assert sums.applied == applied
        await host.close()
        sums.close()

    run(scenario())


@pytest.mark.slow
def test_a_failed_save_during_a_backup_stops_the_host_and_loses_no_write(tmp_path: Path) -> None:
    """A node applies a write to an SQLite state machine, and a backup then makes it save that state. The save fails,
    and SQLite rolls the write back. If the node kept running, its next save would record the lost write as applied. The
    node must stop, and must have the write again after a restart.
    """

    async def scenario() -> None:
        sums = SlowSums(tmp_path / "sums")
        host, group = await open_alone(tmp_path, sums)
        save = sums.save

        def fail(saved: bytes) -> None:
            sums.save = save  # type: ignore[method-assign]
            sums.connection.execute("ROLLBACK")
            raise OSError(errno.ENOSPC, "no space")

        await group.propose(b"a 1")
        sums.save = fail  # type: ignore[method-assign]
        with pytest.raises((RuntimeError, NotServedError)):
            async for _ in group.backup():
                pass
        async with asyncio.timeout(10):
            assert "commit" in str(await host.failure)
        await host.close()
        sums.close()

        sums = SlowSums(tmp_path / "sums")
        host, group = await open_alone(tmp_path, sums)
        await group.read()
        assert sums.sum("a") == 1
        await host.close()
        sums.close()

    run(scenario())


def test_save_is_refused_after_apply_failed_midway_through_a_batch(tmp_path: Path) -> None:
    sums = Sums(tmp_path / "sums")
    state = ReplicaState(sums)
    state.apply_requests([Entry(EntryType.EntryNormal, 1, 1, Registration(1, 5, 8).encode())])
    items = [Item(number, data) for number, data in enumerate((b"a 1", b"nonsense"))]
    with pytest.raises(ValueError, match="invalid literal"):
        state.apply_requests([Entry(EntryType.EntryNormal, 1, 2, Batch(1, 0, items).encode())])
    with pytest.raises(RuntimeError, match="has failed while it applied requests"):
        state.save()
    sums.close()


def test_save_is_refused_after_an_earlier_failed_save_even_if_more_was_applied(tmp_path: Path) -> None:
    sums = Sums(tmp_path / "sums")
    state = ReplicaState(sums)
    save = sums.save

    def fail(saved: bytes) -> None:
        sums.save = save  # type: ignore[method-assign]
        raise OSError(errno.ENOSPC, "no space")

    sums.save = fail  # type: ignore[method-assign]
    state.apply_requests([Entry(EntryType.EntryNormal, 1, 1, Registration(1, 5, 8).encode())])
    with pytest.raises(OSError, match="no space"):
        state.save()
    state.apply_requests([Entry(EntryType.EntryNormal, 1, 2, Batch(1, 0, [Item(0, b"a 1")]).encode())])
    with pytest.raises(RuntimeError, match="last commit of the state machine has failed"):
        state.save()
    sums.close()


class AtOnce:
    """The fastest of all threads."""

    def start(self, work: Callable[[], None], is_long: bool) -> asyncio.Future[None]:
        done = asyncio.get_running_loop().create_future()
        done.set_result(work())
        return done


def test_caller_that_just_got_its_reply_can_read_the_state_machine_before_its_next_save_starts(tmp_path: Path) -> None:
    """A proposal is answered just as its node is about to save an SQLite state machine to disk. The proposal's caller
    may query that database next. A query during a save would block the event loop until the save ends. The caller must
    therefore get to run before the save begins.
    """

    async def scenario() -> None:
        sums = SlowSums(tmp_path / "sums")
        state = ReplicaState(sums)
        sums.apply([Request(1, 1, b"a 1")])
        state.index = 1
        answered = asyncio.get_running_loop().create_future()
        seen = []

        async def wait() -> None:
            await answered

        async def read() -> None:
            await asyncio.ensure_future(wait())  # as within a time limit
            seen.append((sums.is_saving, sums.saves))

        reading = asyncio.create_task(read())
        for _ in range(2):
            await asyncio.sleep(0)
        answered.set_result(None)
        saving = MachineOwner(state, life_of().scope, lambda: None, lambda: None)
        saving._worker = AtOnce()  # type: ignore[assignment]
        await saving.save()
        await reading
        assert (seen, sums.saves) == ([(False, 0)], 1)
        sums.close()

    run(scenario())


def test_a_captured_snapshot_excludes_requests_applied_after_the_capture(tmp_path: Path) -> None:
    async def scenario() -> None:
        sums = Sums(tmp_path / "sums")
        state = ReplicaState(sums)

        def apply() -> None:
            """Apply one request. `resume` schedules this, as if the request had waited for the capture."""
            state.index += 1
            sums.apply([Request(state.index, 1, b"a 1")])

        def resume() -> None:
            asyncio.get_running_loop().call_soon(apply)

        apply()
        saving = MachineOwner(state, life_of().scope, lambda: None, resume)
        captured = await saving.capture(lambda: 1)
        await until(lambda: state.index > 1)
        assert (captured.index, state.index, sums.sum("a")) == (1, 2, 2)
        store = SnapshotStore()
        snapshot = captured.write(store, 1)
        captured.close()
        other = Sums(tmp_path / "other")
        with store.open(1, snapshot) as reader:
            assert ReplicaState(other).restore(reader).index == 1
        assert other.sum("a") == 1
        for one in (sums, other):
            one.close()

    run(scenario())


@pytest.mark.slow
def test_a_read_with_unlimited_max_age_waits_for_a_running_save(tmp_path: Path) -> None:
    async def scenario() -> None:
        sums = SlowSums(tmp_path / "sums")
        host, group = await open_alone(tmp_path, sums)
        sums.may_save.clear()
        group.submit(b"a 1")
        await until(lambda: sums.is_saving)
        reading = asyncio.create_task(group.read(max_age=float("inf")))
        await asyncio.sleep(3 * TICK)
        assert not reading.done()
        sums.may_save.set()
        await reading
        await host.close()
        sums.close()

    run(scenario())
