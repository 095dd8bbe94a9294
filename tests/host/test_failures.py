"""A host that fails stops all its groups, ends their calls, and says why."""

import asyncio
import errno
import threading
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from host_cluster import Events, Notebook
from real_hosts import TICK, cluster, run
from stopped_nodes import describe
from waiting import until

from examples.large_state import Words
from pyraft.disk.interface import Admission, GroupRecord, Record
from pyraft.host import (
    DataDirectoryError,
    GroupError,
    Host,
    HostOptions,
    LogError,
    MemoryLog,
    NotServedError,
    Request,
    cluster_id,
)
from pyraft.processes import free_ports
from rafttest.host_sim import Ledger

ALONE = HostOptions(
    cluster="c", node=1, data_dir=None, listen="127.0.0.1:0", founders={1: "127.0.0.1:1"}, tick_seconds=TICK
)


@pytest.mark.slow
def test_host_failure_fails_pending_and_later_calls() -> None:
    """When a host stops on an error, its pending calls must fail at once, and not only at `Host.close`. An application
    that is blocked in such a call would never get to close the host.
    """

    class Explosive(Notebook):
        def apply(self, requests: Sequence[Request]) -> list[bytes]:
            raise ZeroDivisionError

    async def scenario() -> None:
        host = await Host.open(ALONE)
        events = Events()
        group = await host.open_group("main", Notebook(), listener=events)
        await group.propose(b"x")
        other = await host.open_group("other", Explosive())
        waiting = asyncio.create_task(other.propose(b"x"))
        assert isinstance(await host.failure, ZeroDivisionError)
        with pytest.raises(NotServedError, match="has failed"):
            await waiting
        for _ in range(2):
            for call in (group.propose(b"x"), group.read(), group.change(remove=[1]), group.snapshot()):
                with pytest.raises(NotServedError, match="has failed"):
                    await call
            with pytest.raises(GroupError, match="has failed"):
                await host.open_group("third", Notebook())
            await host.close()
        assert [event for event, *_ in events.heard[-2:]] == ["leader_stopped", "closed"]

    run(scenario())


@pytest.mark.slow
def test_unexpected_apply_exception_stops_all_groups_of_the_host(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "red", "blue") as nodes:
            failed = nodes.hosts[1]
            for group in failed.groups.values():
                await group.read()

            def explode(requests: Sequence[Request]) -> list[bytes]:
                raise ZeroDivisionError

            nodes.notebooks[1, "red"].apply = explode  # type: ignore[method-assign]
            waiting = [asyncio.create_task(group.propose(b"x")) for group in failed.groups.values()]
            assert isinstance(await failed.failure, ZeroDivisionError)
            terms = [group.term for group in failed.groups.values()]
            with pytest.raises(NotServedError, match="has failed"):
                await waiting[0]
            await until(lambda: nodes.group(2, "red").leader in (2, 3))
            await nodes.group(2, "red").propose(b"y")
            assert [group.term for group in failed.groups.values()] == terms
            await failed.close()

    run(scenario())


def test_listener_that_calls_host_fail_still_gets_leader_stopped_and_closed():
    async def scenario():
        class Stopping(Events):
            def leader_started(self, term):
                super().leader_started(term)
                host.fail(OSError("no"))

        async with await Host.open(ALONE) as host:
            with suppress(GroupError):
                await host.open_group("main", Notebook(), listener=(events := Stopping()))
            await host.failure
        assert [event for event, *_ in events.heard[-3:]] == ["leader_started", "leader_stopped", "closed"]

    run(scenario())


# -- a log that fails ends its host, whoever asked for the write


class Failing(MemoryLog):
    """Takes everything but records of one kind."""

    def __init__(self, kind: type[Record], cluster: str) -> None:
        super().__init__(cluster="c", cluster_id=cluster, node=2)
        self.kind = kind

    def commit(self, records: Sequence[Record]) -> None:
        if any(isinstance(record, self.kind) for record in records):
            raise OSError("no space")
        super().commit(records)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [GroupRecord, Admission], ids=["when a group is opened", "when it is let in"])
def test_host_fails_when_a_log_write_fails(kind: type[Record]) -> None:
    async def scenario() -> None:
        places = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(2), 1)}
        first = {1: places[1]}
        async with await Host.open(HostOptions(cluster="c", node=1, data_dir=None, founders=first)) as member:
            group = await member.open_group("ledger", Ledger().make_machine())
            is_joining = kind is Admission
            store = Failing(kind, "" if is_joining else cluster_id("c", {2: places[2]}))
            options = HostOptions(
                cluster="c",
                node=2,
                data_dir=None,
                advertise=places[2],
                founders={} if is_joining else {2: places[2]},
                join=[places[1]] if is_joining else [],
            )
            host = await Host.open(options, store=store)
            if is_joining:
                await group.change(learners={2: places[2]}, wait=False)
            else:
                with pytest.raises(LogError, match="no space"):
                    await host.open_group("other", Ledger().make_machine())
            async with asyncio.timeout(10):
                assert "no space" in str(await host.failure)
            with suppress(LogError):
                await host.close()

    asyncio.run(scenario())


@pytest.mark.slow
def test_host_fails_when_the_callback_of_a_log_write_raises(caplog: pytest.LogCaptureFixture) -> None:
    """A callback tells Raft that a log write is durable. If that callback raises, the node must stop, because its group
    would otherwise wait for the write forever.
    """

    async def scenario() -> None:
        mistake = ValueError("a mistake")

        def fail(*_: object) -> None:
            raise mistake

        asyncio.get_running_loop().set_exception_handler(lambda *_: None)
        founders = {1: f"127.0.0.1:{free_ports(1)[0]}"}
        async with await Host.open(HostOptions(cluster="c", node=1, data_dir=None, founders=founders)) as host:
            group = await host.open_group("ledger", Ledger().make_machine())
            await group.read()
            host._log.submit((GroupRecord(7, "another", 0),), fail)
            async with asyncio.timeout(10):
                assert await host.failure is mistake
            assert "this node has stopped; end the process and start it again: ValueError: a mistake" in caplog.text

    asyncio.run(scenario())


@pytest.mark.slow
def test_disk_error_during_close_is_raised_after_callers_and_listeners_are_notified() -> None:
    class Log(MemoryLog):
        is_broken = False

        def commit(self, records: Sequence[Record]) -> None:
            if self.is_broken:
                raise OSError("no space left")
            super().commit(records)

    async def scenario() -> None:
        log = Log(cluster="c", cluster_id="one", node=1)
        options = replace(ALONE, founders={1: "127.0.0.1:1", 2: "127.0.0.1:2"})
        host = await Host.open(options, store=log)
        group = await host.open_group("main", Notebook(), founders=[1])
        events = Events()
        without_quorum = await host.open_group("other", Notebook(), listener=events)
        waiting = asyncio.create_task(without_quorum.propose(b"x"))
        await group.propose(b"x")
        log.is_broken = True
        with pytest.raises(LogError, match="no space left"):
            await host.close()
        with pytest.raises(NotServedError, match="shutting down"):
            await waiting
        assert events.heard[-1] == ("closed",)

    run(scenario())


@pytest.mark.parametrize("has_failed", [False, True])
def test_close_raises_if_it_cannot_write_the_table_of_nodes_unless_the_host_has_failed_before(has_failed):
    def refuse(records):
        raise OSError("no space left")

    async def scenario():
        log = MemoryLog(cluster="c", cluster_id="one", node=1)
        host = await Host.open(ALONE, store=log)
        log.commit = refuse
        if has_failed:
            host.fail(ValueError("a mistake"))
        host.add_node(2, "127.0.0.1:2")
        with nullcontext() if has_failed else pytest.raises(LogError, match="no space left"):
            await host.close()

    run(scenario())


def test_close_writes_the_table_of_nodes_although_a_state_machine_hangs():
    has_begun, may_end = threading.Event(), threading.Event()

    class Hanging(Notebook):
        def capture(self):
            return lambda: (has_begun.set(), may_end.wait(), b"")[-1]

    async def closes(host):
        with suppress(TimeoutError):
            await host.close()
            return True

    async def scenario():
        log = MemoryLog(cluster="c", cluster_id="one", node=1)
        host = await Host.open(replace(ALONE, close_seconds=0.1), store=log)
        group = await host.open_group("main", Hanging())
        await group.propose(b"x")
        snapshot = asyncio.create_task(group.snapshot())
        try:
            await until(has_begun.is_set)
            host.add_node(2, "127.0.0.1:2222")
            with pytest.raises(TimeoutError):
                await host.close()
            await until(lambda: "127.0.0.1:2222" in log.nodes)
        finally:
            may_end.set()
            await asyncio.gather(snapshot, return_exceptions=True)
            await until(lambda: closes(host))

    run(scenario())


def test_node_stopped_by_a_full_disk_logs_advice_to_free_space(caplog):
    class Log(MemoryLog):
        is_full = False

        def commit(self, records):
            if self.is_full:
                raise OSError(errno.ENOSPC, "No space left on device")
            super().commit(records)

    async def scenario():
        log = Log(cluster="c", cluster_id="one", node=1)
        host = await Host.open(ALONE, store=log)
        group = await host.open_group("main", Notebook())
        await group.propose(b"x")
        log.is_full = True
        with pytest.raises(NotServedError):
            await group.propose(b"y")
        with suppress(LogError):
            await host.close()

    run(scenario())
    [stop] = [one for one in caplog.messages if "this node has stopped" in one]
    assert ("free some space" in stop, "remount" in stop, "start it again" in stop) == (True, True, False)


# -- to stop waiting for `Host.failure` is no failure, and does not hide a later one


def options(directory):
    return HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=directory)


@pytest.mark.slow
def test_cancelled_wait_for_host_failure_closes_the_host_and_stores_the_commit_index(tmp_path):
    async def serve():
        async with await Host.open(options(tmp_path)) as host:
            await (await host.open_group("words", Words())).propose(b"word")
            asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
            raise await host.failure

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(serve())
    (group,) = describe(tmp_path).groups
    assert group.commit == group.last


def test_host_failure_can_still_be_awaited_after_an_earlier_wait_for_it_timed_out(tmp_path):
    async def main():
        async with await Host.open(options(tmp_path)) as host:
            group = await host.open_group("words", Words())
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(host.failure, 0.001)
            error = OSError("the disk")
            host.fail(error)
            assert await host.failure is error
            assert group.closed

    asyncio.run(main())


# -- a bug is logged with its traceback, and what an operator has to mend with its reason only


@pytest.mark.parametrize(
    ("error", "has_traceback"),
    [
        (DataDirectoryError(Path("state"), "is damaged", "Put the original back."), False),
        (OSError("no space left"), False),
        (KeyError("a bug"), True),
    ],
)
def test_host_failure_is_logged_with_a_traceback_only_for_unexpected_errors(error, has_traceback, caplog):
    async def scenario():
        options = HostOptions(cluster="c", node=1, data_dir=None, founders={1: f"127.0.0.1:{free_ports(1)[0]}"})
        async with await Host.open(options) as host:
            host.fail(error)
            assert await host.failure is error

    asyncio.run(scenario())
    [stop] = [record for record in caplog.records if "this node has stopped" in record.getMessage()]
    assert str(error) in stop.getMessage()
    assert (stop.exc_info is not None) == has_traceback


@pytest.mark.parametrize(
    "error",
    [
        DataDirectoryError(Path("state"), "was deleted", "Put the original back."),
        Exception("IO error: While appending to file: 000004.log: No space left on device"),
    ],
)
def test_deleted_state_or_full_disk_is_not_logged_as_a_bug_in_apply(error, caplog):
    class Deleted(Notebook):
        def apply(self, requests):
            raise error

    async def scenario():
        options = HostOptions(
            cluster="c", node=1, data_dir=None, founders={1: f"127.0.0.1:{free_ports(1)[0]}"}, tick_seconds=0.01
        )
        async with await Host.open(options) as host:
            group = await host.open_group("main", Deleted())
            while not host.failure.done():
                with pytest.raises(NotServedError):
                    await group.propose(b"x")

    asyncio.run(scenario())
    assert str(error) in caplog.text
    assert ("remount the disk" in caplog.text) is not isinstance(error, DataDirectoryError)
    assert "correct `apply`" not in caplog.text
    assert "Traceback" not in caplog.text
