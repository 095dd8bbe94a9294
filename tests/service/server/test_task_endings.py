"""A task or job that fails starts again. One that ends for good, or outlives its cancellation, is logged.

A failed TaskGroup leaves a cancel request only before Python 3.13, and that breaks timeouts only before 3.11.3.
"""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from pyraft.service import ContentionError, LockLostError, LockTimeoutError, NotServedError, Service, Table
from pyraft.util.leftover_cancels import time_limit

pytest_plugins = ["pytest_pyraft"]

KINDS = pytest.mark.parametrize("kind", ["while_running", "while_leading", "singleton"])


async def fail_in_a_group():
    async def fail():
        raise OSError("in a child")

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())


async def catch_a_groups_error():
    with suppress(ExceptionGroup):
        await fail_in_a_group()


async def time_out():
    async with asyncio.timeout(0.1):
        await asyncio.Future()


async def fail_plainly():
    raise ConnectionRefusedError


async def fail_while_handling_a_group():
    try:
        await fail_in_a_group()
    except ExceptionGroup as error:
        raise ConnectionResetError from error


async def fail_with_a_cyclic_context():
    error = ConnectionResetError()
    error.__context__ = error
    raise error


def service_with(kind, work):
    async def consume(*_):
        await work()

    service = Service()
    getattr(service, kind)(consume)
    return service


def logged(caplog, text):
    return [message for message in caplog.messages if text in message]


@KINDS
async def test_a_background_task_still_restarts_after_every_failure_once_its_task_group_has_failed(
    raft_cluster, caplog, kind
):
    failures = [fail_in_a_group, time_out, fail_plainly, fail_while_handling_a_group, fail_with_a_cyclic_context]
    runs, tasks = iter([*failures, asyncio.Future]), []

    async def work():
        tasks.append(asyncio.current_task())
        await next(runs)()

    await raft_cluster(service_with(kind, work), size=1)
    await asyncio.sleep(10)
    assert len(logged(caplog, "consume has failed")) == len(failures)
    assert tasks == [tasks[0]] * (len(failures) + 1)
    assert (tasks[0].done(), tasks[0].cancelling()) == (False, 0)


async def test_a_periodic_job_keeps_its_schedule_after_a_run_fails_in_an_asyncio_task_group(raft_cluster):
    service, turns = Service(), []

    @service.singleton(every=7)
    async def report(turn):
        turns.append(turn.number)
        if turn.number == 1:
            await fail_in_a_group()

    await raft_cluster(service, size=1)
    await asyncio.sleep(18)
    assert turns == [1, 2, 3]


@pytest.mark.parametrize("caught_errors", [0, 1, 2])
async def test_a_job_that_has_caught_task_group_errors_runs_again_after_losing_its_lock(
    raft_cluster, caplog, caught_errors
):
    tasks = []

    async def work():
        tasks.append(asyncio.current_task())
        for _ in range(caught_errors):
            await catch_a_groups_error()
        await asyncio.Future()

    nodes = await raft_cluster(service_with("singleton", work), size=1)
    await asyncio.sleep(1)
    nodes[1].pause()
    await asyncio.sleep(20)
    nodes[1].resume()
    await asyncio.sleep(20)
    assert len(tasks) == 2
    assert [record.exc_info[0] for record in caplog.records if "has failed" in record.message] == [LockLostError]

    tasks[1].cancel()
    await asyncio.sleep(20)
    assert (len(tasks), tasks[1].done()) == (2, True)


async def test_a_stopping_node_does_not_restart_a_job_whose_cleanup_fails(raft_cluster):
    starts = []

    async def work():
        starts.append(asyncio.current_task())
        try:
            await asyncio.Future()
        finally:
            raise ConnectionResetError

    nodes = await raft_cluster(service_with("singleton", work), size=1)
    await nodes.until(lambda: starts)
    async with asyncio.timeout(0.9):
        await nodes[1].stop()
    assert len(starts) == 1


@KINDS
@pytest.mark.parametrize("then", [asyncio.Future, fail_plainly], ids=["in a run", "between runs"])
async def test_a_background_task_cancelled_by_the_application_is_not_restarted_and_logs_one_warning(
    raft_cluster, caplog, kind, then
):
    starts = []

    async def work():
        starts.append(asyncio.get_running_loop().call_later(0.5, asyncio.current_task().cancel))
        await then()

    await raft_cluster(service_with(kind, work), size=1)
    await asyncio.sleep(3)
    assert len(starts) == 1
    assert ["consume" in message for message in logged(caplog, "is not restarted")] == [True]


async def test_an_asyncio_background_task_is_named_after_the_function_or_singleton_job_that_it_runs(raft_cluster):
    service, names = Service(), set()

    async def note_name(*_):
        names.add(asyncio.current_task().get_name())

    service.while_running(note_name)
    service.while_leading(partial(note_name, "an argument"))
    service.singleton(name="report")(note_name)
    await raft_cluster(service, size=1)
    await asyncio.sleep(1)
    assert names == {note_name.__qualname__, "report"}


async def test_an_idle_watch_keeps_working_in_a_task_that_has_caught_a_task_group_error(raft_cluster):
    service, seen = Service(), []

    @service.while_running
    async def follow(node):
        await catch_a_groups_error()
        async for change in node.kv.watch("", after=0):
            seen.append(change.value)

    nodes = await raft_cluster(service, size=1)
    await asyncio.sleep(12)
    await nodes[1].kv.set("colour", "green")
    await nodes.until(lambda: seen == ["green"])


@pytest.mark.slow
@pytest.mark.parametrize("is_client", [False, True])
async def test_lock_transaction_and_call_timeouts_raise_their_usual_errors_after_a_caught_task_group_error(
    raft_cluster, is_client
):
    nodes, counts = await raft_cluster(Service()), Table("counts/", int)
    caller = nodes.client(seconds=3) if is_client else nodes[1].node

    async def conflict(tx):
        tx.set(counts, "a", await tx.get(counts, "a") or 1)
        await nodes[2].table(counts).set("a", 1)

    async def wait_in_vain():
        await catch_a_groups_error()
        with pytest.raises(LockTimeoutError):
            async with caller.lock("tx:counts/a", ttl=2, timeout=6):
                pass
        with pytest.raises(ContentionError):
            await caller.transact(conflict)

    async def call_without_a_quorum():
        await catch_a_groups_error()
        for call in (partial(caller.kv.set, "b", 1), partial(caller.kv.get, "b")):
            with pytest.raises(NotServedError):
                await call()

    async with nodes[2].lock("tx:counts/a"):
        await asyncio.create_task(wait_in_vain())
    nodes.partition([1], [2], [3])
    await asyncio.create_task(call_without_a_quorum())
    nodes.heal()


@pytest.mark.parametrize("seconds", [0, 60])
def test_time_limit_propagates_an_outside_cancellation_after_a_caught_task_group_error(seconds):
    async def main():
        await catch_a_groups_error()
        async with time_limit(seconds):
            asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
            await asyncio.Future()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())


async def clean_up_for(seconds, steps):
    steps.append("started")
    try:
        await asyncio.Future()
    finally:
        await asyncio.sleep(seconds)
        steps.append("cleaned up")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["while_leading", "singleton"])
@pytest.mark.parametrize(("seconds", "warnings"), [(0, 0), (9, 0), (25, 1)])
async def test_one_warning_is_logged_only_if_a_task_still_runs_ten_seconds_after_its_cancellation(
    raft_cluster, caplog, kind, seconds, warnings
):
    steps = []

    async def work():
        if not steps:
            await clean_up_for(seconds, steps)

    nodes = await raft_cluster(service_with(kind, work))
    await nodes.until(lambda: steps)
    old, new = await nodes.leader(), (await nodes.followers())[0]
    await old.run(old.node.group.transfer(new.id))
    await asyncio.sleep(30)
    assert steps == ["started", "cleaned up"]
    assert ["consume" in line and "wait_for" in line for line in logged(caplog, "runs on")] == [True] * warnings
    assert not logged(caplog, "is not restarted")


@pytest.mark.parametrize(("seconds", "warnings"), [(0, 0), (1.5, 0), (5, 1)])
async def test_one_warning_is_logged_only_if_a_lock_holder_still_runs_one_ttl_after_losing_the_lock(
    raft_cluster, caplog, seconds, warnings
):
    service, steps = Service(), []

    @service.while_running
    async def hold(node):
        with suppress(LockLostError):
            async with node.lock("import", ttl=2):
                await clean_up_for(seconds, steps)
        await asyncio.Future()

    nodes = await raft_cluster(service, size=1)
    await nodes.until(lambda: steps)
    nodes[1].pause()
    await asyncio.sleep(3)
    nodes[1].resume()
    await asyncio.sleep(12)
    assert steps == ["started", "cleaned up"]
    assert [".hold'" in line and "wait_for" in line for line in logged(caplog, "runs on")] == [True] * warnings


async def test_a_lock_request_that_fails_after_its_callers_timeout_reports_no_error_to_the_loop(raft_cluster, caplog):
    nodes = await raft_cluster(Service(), size=1)
    client = nodes.client(seconds=3)
    nodes[1].pause()
    with pytest.raises(LockTimeoutError):
        async with client.lock("import", timeout=0.5):
            pass
    await asyncio.sleep(5)
    nodes[1].resume()
    nodes.check()
    assert not logged(caplog, "shielded future")  # as `asyncio.shield` does on Python 3.14
