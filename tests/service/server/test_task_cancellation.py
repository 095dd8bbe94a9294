"""A background task is cancelled exactly once, whatever its own timeouts and task groups do to `Task.cancelling`."""

import asyncio
from contextlib import suppress

import pytest

from pyraft.blocks import WhileLeading
from pyraft.service import Service

pytest_plugins = ["pytest_pyraft"]


async def fail_in_a_task_group():
    async def fail():
        raise OSError("in a child")

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())


async def survive_a_task_group():
    with suppress(ExceptionGroup):
        await fail_in_a_task_group()
    await asyncio.Future()


async def clean_up_after_timeouts():
    while True:
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                try:
                    await asyncio.Future()
                finally:
                    await asyncio.sleep(1000)


WORK = pytest.mark.parametrize("work", [clean_up_after_timeouts, survive_a_task_group])


@WORK
async def test_tasks_end_when_their_node_steps_down_or_stops(raft_cluster, caplog, work):
    service, leading = Service(), []

    @service.while_leading
    async def lead(node, term):
        leading.append(node.id)
        try:
            await work()
        finally:
            leading.remove(node.id)

    @service.while_running
    async def run(node):
        await work()

    nodes = await raft_cluster(service)
    old, new = await nodes.leader(), (await nodes.followers())[0]
    await old.run(old.node.group.transfer(new.id))
    await asyncio.sleep(1)
    assert leading == [new.id]
    await new.stop()
    assert "still runs" not in caplog.text


async def test_a_task_whose_task_group_fails_starts_again(raft_cluster):
    service, starts = Service(), []

    @service.while_leading
    async def lead(node, term):
        starts.append(term)
        if len(starts) == 1:
            await fail_in_a_task_group()

    await raft_cluster(service)
    await asyncio.sleep(2)
    assert starts == [starts[0]] * 2


async def test_a_task_that_the_program_cancels_does_not_start_again_if_its_cleanup_fails(raft_cluster):
    service, starts = Service(), []

    @service.while_leading
    async def lead(node, term):
        starts.append(term)
        asyncio.current_task().cancel()
        try:
            await asyncio.Future()
        finally:
            raise OSError("in the cleanup")

    await raft_cluster(service)
    await asyncio.sleep(2)
    assert len(starts) == 1


@pytest.mark.skipif(not hasattr(asyncio, "eager_task_factory"), reason="needs Python 3.12")
async def test_an_eager_task_that_fails_before_its_first_await_starts_again(raft_cluster):
    service, starts = Service(), []

    @service.while_leading
    async def lead(node, term):
        starts.append(term)
        if len(starts) == 1:
            raise OSError("at once")

    @service.while_running
    async def make_tasks_eager(node):
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)  # Each node has its own factory.

    nodes = await raft_cluster(service)
    old, new = await nodes.leader(), (await nodes.followers())[0]
    starts.clear()
    await old.run(old.node.group.transfer(new.id))
    await asyncio.sleep(2)
    assert starts == [starts[0]] * 2


async def start_leading(work):
    class Leader(WhileLeading):
        async def lead(self, term):
            await work()

    listener = Leader()
    listener.leader_started(1)
    for _ in range(10):
        await asyncio.sleep(0)
    return listener


@WORK
def test_while_leading_cancel_ends_the_running_leader_task_as_cancelled(work):
    async def main():
        (task,) = (await start_leading(work)).cancel()
        await asyncio.wait([task], timeout=1)
        assert task.cancelled()

    asyncio.run(main())


def cancel_all_tasks(_):
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()


def test_a_while_leading_task_can_still_be_cancelled_after_it_cancels_all_other_asyncio_tasks():
    async def work():
        for task in asyncio.all_tasks() - {asyncio.current_task(), *spared}:
            task.cancel()
        await asyncio.Future()

    async def main():
        spared.append(asyncio.current_task())
        (task,) = (await start_leading(work)).cancel()
        await asyncio.wait([task], timeout=1)
        assert task.cancelled()

    spared = []
    asyncio.run(main())


@pytest.mark.parametrize("cancel", [WhileLeading.cancel, cancel_all_tasks])
def test_a_second_cancel_does_not_interrupt_the_cleanup_of_a_while_leading_task(cancel):
    cleaned = []

    async def work():
        try:
            await asyncio.Future()
        finally:
            cleaned.append(await asyncio.sleep(0.01, "all"))

    async def main():
        listener = await start_leading(work)
        cancel(listener)
        await asyncio.sleep(0)
        await asyncio.wait(listener.cancel())

    asyncio.run(main())
    assert cleaned == ["all"]
