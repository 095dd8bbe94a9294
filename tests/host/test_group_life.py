"""Groups that are opened, closed and destroyed while something else is under way."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest
from host_cluster import Notebook
from real_hosts import TICK, cluster, run
from waiting import until

from pyraft.disk.interface import GroupRecord, Record
from pyraft.host import (
    GroupBusyError,
    GroupError,
    GroupOptions,
    Host,
    HostError,
    HostOptions,
    MemoryLog,
    NotServedError,
    Request,
)

ALONE = HostOptions(
    cluster="c", node=1, data_dir=None, listen="127.0.0.1:0", founders={1: "127.0.0.1:1"}, tick_seconds=TICK
)


class SlowNotebook(Notebook):
    """Takes its time to encode a snapshot."""

    def __init__(self) -> None:
        super().__init__()
        self.is_encoding = threading.Event()

    def capture(self) -> Callable[[], bytes]:
        encode = super().capture()

        def encode_slowly() -> bytes:
            self.is_encoding.set()
            time.sleep(3 * TICK)
            return encode()

        return encode_slowly


@pytest.mark.slow
def test_requests_of_a_reopened_group_are_not_mistaken_for_duplicates(tmp_path: Path) -> None:

    async def scenario() -> None:
        async with cluster(tmp_path, "main") as nodes:
            for number in range(4):
                group = nodes.group(3)
                await group.propose(b"before %d" % number)
                group.submit(b"on its way %d" % number)
                await asyncio.sleep(0)
                await nodes.hosts[3].close_group("main")
                await (await nodes.open_group(3)).propose(b"after %d" % number)
            await nodes.group(1).read()
            lines = nodes.notebooks[1, "main"].lines
            assert [line for line in lines if line.startswith(b"after")] == [b"after %d" % one for one in range(4)]

    run(scenario())


@pytest.mark.slow
def test_a_founder_that_is_named_twice_is_one_member() -> None:

    async def scenario() -> None:
        async with await Host.open(ALONE) as host:
            group = await host.open_group("main", Notebook(), founders=[1, 1])
            await group.propose(b"x")
            assert group.members.voters == {1}

    run(scenario())


@pytest.mark.slow
def test_closing_a_group_during_a_snapshot_fails_the_snapshot_and_allows_reopening() -> None:
    async def scenario() -> None:
        async with await Host.open(ALONE) as host:
            notebook = SlowNotebook()
            group = await host.open_group("main", notebook)
            await group.propose(b"x")
            waiting = asyncio.create_task(group.snapshot())
            await until(notebook.is_encoding.is_set)
            await host.close_group("main")
            with pytest.raises(NotServedError, match="closed here"):
                await waiting
            again = await host.open_group("main", Notebook())
            await asyncio.sleep(5 * TICK)
            assert await again.propose(b"y") == b"2"

    run(scenario())


@pytest.mark.long
@pytest.mark.parametrize(("first", "second"), list(product(["open", "close", "destroy"], repeat=2)))
def test_concurrent_open_close_and_destroy_of_a_group_never_fail_the_host(first: str, second: str) -> None:
    """Concurrent calls that open, close or destroy one group must exclude each other. Otherwise the group's log could
    be opened twice, or deleted while it is read, which would stop the whole host.
    """

    async def scenario() -> None:
        async with await Host.open(ALONE) as host:

            async def call(name: str) -> None:
                if name == "open":
                    await host.open_group("main", Notebook())
                elif name == "close":
                    await host.close_group("main")
                else:
                    await host.destroy_group("main")

            group = await host.open_group("main", Notebook())
            await group.propose(b"x")
            if first == "open":
                await host.close_group("main")
            outcomes = await asyncio.gather(call(first), call(second), return_exceptions=True)
            assert not [one for one in outcomes if isinstance(one, Exception) and not isinstance(one, GroupError)]
            assert not isinstance(outcomes[0], Exception)
            await asyncio.sleep(3 * TICK)
            assert not host.failure.done()
            if "destroy" not in (first, second):
                with suppress(GroupError):
                    await host.open_group("main", Notebook())
                assert await host.groups["main"].propose(b"y") == b"2"

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("end", ["closed", "cancelled"])
def test_a_group_that_is_closed_while_it_is_opened_can_be_opened_again(end: str) -> None:
    many = GroupOptions(batch_bytes=1)  # as many Readys as entries, and so several turns

    async def scenario() -> None:
        async with await Host.open(ALONE) as host:
            group = await host.open_group("main", Notebook(), options=many)
            await group.propose_all([b"x"] * 1000)
            await host.close_group("main")
            opening = asyncio.create_task(host.open_group("main", Notebook(), options=many))
            while "main" not in host.groups:
                await asyncio.sleep(0)
            assert not opening.done()
            if end == "closed":
                await host.close_group("main")
                with pytest.raises(GroupError, match="closed here"):
                    await opening
            else:
                opening.cancel()
                await asyncio.wait([opening])
                assert opening.cancelled()
            again = await host.open_group("main", Notebook())
            assert await again.propose(b"x") == b"1001"

    run(scenario())


@pytest.mark.slow
def test_open_group_raises_group_busy_error_while_a_cancelled_open_still_loads_the_state() -> None:
    """Cancelling `open_group` does not stop the thread that loads the group's snapshot. A second `open_group` must be
    refused until that thread ends, or both would write the same files.
    """
    has_begun, go_on = threading.Event(), threading.Event()

    class Large(Notebook):
        def install(self, data: bytes) -> None:
            has_begun.set()
            go_on.wait(10)
            super().install(data)

    async def scenario() -> None:
        async with await Host.open(ALONE) as host:
            group = await host.open_group("main", Notebook())
            await group.propose(b"x")
            await group.snapshot()
            await host.close_group("main")
            opening = asyncio.create_task(host.open_group("main", Large()))
            await until(has_begun.is_set)
            opening.cancel()
            await asyncio.wait([opening])
            with pytest.raises(GroupBusyError):
                await host.open_group("main", Notebook())
            go_on.set()
            while True:
                with suppress(GroupBusyError):
                    again = await host.open_group("main", Notebook())
                    break
                await asyncio.sleep(TICK / 10)
            assert await again.propose(b"x") == b"2"

    run(scenario())


@pytest.mark.parametrize("turns", range(8))
def test_closing_a_host_during_open_group_succeeds_and_later_calls_are_refused(turns: int) -> None:
    async def scenario() -> None:
        host = await Host.open(ALONE)
        opening = asyncio.create_task(host.open_group("main", Notebook()))
        for _ in range(turns):
            await asyncio.sleep(0)
        await host.close()
        with suppress(HostError):
            group = await opening
            with pytest.raises(NotServedError):
                await group.propose(b"x")
        assert not host.failure.done()
        for call in (host.open_group("other", Notebook()), host.destroy_group("main")):
            with pytest.raises(GroupError, match="shutting down"):
                await call

    run(scenario())


def test_second_host_close_waits_for_the_first_to_finish() -> None:
    """`Host.close` is called while an earlier call is still running. If the second call returned first, its caller
    could find the data directory still in use, or stop the event loop too early.
    """

    class SlowLog(MemoryLog):
        def close(self) -> None:
            time.sleep(5 * TICK)
            super().close()

    async def scenario() -> None:
        host = await Host.open(ALONE, store=SlowLog(cluster="c", cluster_id="one", node=1))
        await host.open_group("main", Notebook())
        first = asyncio.create_task(host.close())
        await asyncio.sleep(2 * TICK)
        assert not first.done()
        await host.close()
        assert first.done()
        await first

    run(scenario())


@pytest.mark.slow
def test_apply_error_during_open_group_is_the_cause_of_the_raised_group_error() -> None:
    class Explosive(Notebook):
        def apply(self, requests: Sequence[Request]) -> list[bytes]:
            raise ZeroDivisionError

    async def scenario() -> None:
        host = await Host.open(ALONE)
        await (await host.open_group("main", Notebook())).propose(b"x")
        await host.close_group("main")
        with pytest.raises(GroupError, match="this node has failed") as caught:
            await host.open_group("main", Explosive())
        assert isinstance(caught.value.__cause__, ZeroDivisionError)
        await host.close()

    run(scenario())


@pytest.mark.slow
def test_host_keeps_running_if_a_group_is_destroyed_while_the_host_is_storing_that_it_joined_the_group(
    tmp_path: Path,
) -> None:
    class SlowLog(MemoryLog):
        """Takes its time to write down which group it is."""

        is_learning = threading.Event()

        def commit(self, records: Sequence[Record]) -> None:
            if any(isinstance(record, GroupRecord) and record.founding for record in records):
                self.is_learning.set()
                time.sleep(3 * TICK)
            super().commit(records)

    async def scenario() -> None:
        async with cluster(tmp_path, "main", size=1, spare=1) as nodes:
            options = HostOptions(
                cluster="test",
                node=2,
                data_dir=None,
                join=[nodes.addresses[1]],
                advertise=nodes.addresses[2],
                tick_seconds=TICK,
            )
            log = SlowLog(cluster="test", cluster_id="", node=2)
            async with await Host.open(options, store=log) as joiner:
                await joiner.open_group("main", Notebook())
                await nodes.group(1).change(learners={2: nodes.addresses[2]}, wait=False)
                await until(log.is_learning.is_set)
                await joiner.destroy_group("main")
                await asyncio.sleep(3 * TICK)
                assert not joiner.failure.done()
                with pytest.raises(GroupError, match="destroyed here"):
                    await joiner.open_group("main", Notebook())

    run(scenario())


@pytest.mark.slow
def test_leftover_snapshots_of_a_destroyed_group_are_removed_at_the_next_start(tmp_path: Path) -> None:
    async def scenario() -> None:
        alone = replace(ALONE, data_dir=tmp_path)
        async with await Host.open(alone) as host:
            group = await host.open_group("main", Notebook())
            await group.propose(b"x")
            await group.snapshot()

            def fail(group: int) -> None:
                raise PermissionError(f"the snapshots of {group} cannot be removed")

            host._snapshots.remove = fail  # type: ignore[method-assign]
            await host.destroy_group("main")  # the other groups go on
        assert list((tmp_path / "snapshots").iterdir())
        async with await Host.open(alone):
            await until(lambda: not list((tmp_path / "snapshots").iterdir()))

    run(scenario())
