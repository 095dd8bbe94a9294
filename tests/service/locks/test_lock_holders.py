"""The loss of a lock interrupts only a task that is inside its block, and says that writes may have been applied."""

# ruff: noqa: PT012
import asyncio
import pickle
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext

import pytest

from pyraft.service import AsyncClient, LockLostError, LockTimeoutError, Service, Table, connect
from pyraft.service.server.node import CURRENT
from rafttest.service import run, start_cluster

STOCK = Table("stock/", int)

either = pytest.mark.parametrize("kind", ["lock", "turn"])


def on_node(test):
    async def main():
        await test(await start_cluster(Service(), size=1, replay=False))

    run(main())


async def add(tx):
    tx.set(STOCK, "tea", 1)


WRITES = {
    "commit": (lambda client: client.transact(add), lambda client: client.table(STOCK).get("tea")),
    "kv": (lambda client: client.kv.set("tea", 1), lambda client: client.kv.get("tea")),
}


@either
@pytest.mark.parametrize("write", WRITES)
def test_a_write_interrupted_by_a_lost_lock_reports_may_still_happen(kind, write):
    async def test(nodes):
        client = nodes.client()
        send, read = WRITES[write]
        with pytest.raises(LockLostError, match="may have been applied") as caught:
            async with getattr(client, kind)("a", ttl=1):
                await client.kv.set("first", 1)  # The first write asks for the protocol version.
                nodes[1].pause()
                await send(client)
        nodes[1].resume()
        await asyncio.sleep(1)
        assert (await read(client), caught.value.may_still_happen) == (1, True)

    on_node(test)


@pytest.mark.parametrize("may_still_happen", [True, False])
def test_lock_lost_error_survives_pickling(may_still_happen):
    copy = pickle.loads(pickle.dumps(LockLostError("lost", may_still_happen=may_still_happen)))
    assert (str(copy), copy.may_still_happen) == ("lost", may_still_happen)


@asynccontextmanager
async def wrapped(block):
    async with block:
        yield


async def in_plain_block(block, work):
    async with block:
        await work()


async def in_context_manager(block, work):
    async with wrapped(wrapped(block)):
        await work()


async def in_dependency(block, work):
    async def solve(stack):
        await stack.enter_async_context(wrapped(block))

    async with AsyncExitStack() as stack:
        await solve(stack)
        await work()


async def in_outer_stack(block, work):
    async with AsyncExitStack() as outer:
        async with AsyncExitStack() as inner:
            await inner.enter_async_context(nullcontext())
            await outer.enter_async_context(block)
        await work()


async def in_generator(block, work):
    async def rows():
        async with block:
            yield
            await work()

    async for _ in rows():
        await asyncio.sleep(0)


async def in_generator_with_default(block, work):
    async def rows():
        async with block:
            yield True
            await work()

    stream = rows()
    while await anext(stream, False):
        await asyncio.sleep(0)


def traced(method):
    async def wrapper(*arguments):
        return await method(*arguments)

    return wrapper


class Importer:
    __slots__ = ("block", "stack")

    def __init__(self, block):
        self.block = block
        self.stack = AsyncExitStack()

    async def start(self):
        await self.stack.enter_async_context(self.block)

    @traced
    async def __aenter__(self):
        async with self.stack:
            await self.start()
            self.stack = self.stack.pop_all()

    async def __aexit__(self, *exception):
        return await self.stack.__aexit__(*exception)


async def in_decorated_manager(block, work):
    async with Importer(block):
        await work()


async def on_stack_in_attribute(block, work):
    importer = Importer(block)
    async with importer.stack:
        await importer.start()
        await work()


async def on_stack_closed_in_finally(block, work):
    stack = AsyncExitStack()
    try:
        await stack.enter_async_context(block)
        await work()
    finally:
        await stack.aclose()


async def on_popped_stack(block, work):
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(block)
        kept = stack.pop_all()
    async with kept:
        await work()


async def after_direct_call(block, work):
    await block.__aenter__()
    try:
        await work()
    finally:
        await block.__aexit__(None, None, None)


async def in_fastapi_route(block, work):
    fastapi = pytest.importorskip("fastapi")

    async def locked():
        async with block:
            yield

    api = fastapi.FastAPI()
    api.get("/", dependencies=[fastapi.Depends(locked)])(work)
    request = {"type": "http", "method": "GET", "path": "/", "query_string": b"", "headers": []}
    await api(request, None, asyncio.Queue().put)


INSIDE = [
    in_plain_block,
    in_context_manager,
    in_dependency,
    in_outer_stack,
    in_generator,
    in_generator_with_default,
    in_decorated_manager,
    on_stack_in_attribute,
    on_stack_closed_in_finally,
    after_direct_call,
]


@either
@pytest.mark.parametrize("enter", [*INSIDE, on_popped_stack, pytest.param(in_fastapi_route, marks=pytest.mark.slow)])
def test_losing_a_lock_interrupts_the_task_inside_its_with_block(kind, enter):
    async def test(nodes):
        async def work():
            nodes[1].pause()
            await asyncio.sleep(2)
            pytest.fail("the block goes on")

        with pytest.raises(LockLostError):
            await enter(getattr(nodes.client(), kind)("a", ttl=1), work)
        assert not asyncio.current_task().cancelling()
        nodes[1].resume()

    on_node(test)


@either
def test_the_log_of_a_lost_lock_names_the_cancelled_task_and_suggests_interrupt_false(kind, caplog):
    async def test(nodes):
        asyncio.current_task().set_name("importer")
        with pytest.raises(LockLostError):
            async with getattr(nodes.client(), kind)("a", ttl=1):
                nodes[1].pause()
                await asyncio.sleep(2)
        nodes[1].resume()

    on_node(test)
    [said] = [one for one in caplog.messages if "is lost" in one]
    assert "the task 'importer', is cancelled" in said
    assert "interrupt=False" in said


@pytest.mark.slow
@either
@pytest.mark.parametrize("caller", ["service", "node", "client"])
def test_with_interrupt_false_a_lost_lock_raises_only_from_check_and_at_exit(kind, caller, caplog):
    app, steps = Service(), []

    async def hold(one, nodes):
        with pytest.raises(LockLostError, match="could not be renewed"):
            async with getattr(one, kind)("a", ttl=1, interrupt=False) as value:
                nodes.partition([nodes[1]], [nodes[2]])
                await asyncio.sleep(2)
                with pytest.raises(LockLostError):
                    getattr(value, "lock", value).check()
                steps.append("went on")
        nodes.heal()

    async def main():
        nodes = await start_cluster(app, size=3, replay=False)
        one = {"service": app, "node": nodes[1].node, "client": nodes.client()}[caller]
        CURRENT.set(nodes[1].node)
        await hold(one, nodes)

    run(main())
    assert steps == ["went on"]
    assert ["was not interrupted" in one for one in caplog.messages if "is lost" in one] == [True]


def test_with_interrupt_false_client_close_neither_cancels_the_holder_nor_frees_its_lock():
    async def test(nodes):
        client, has_ended = nodes.client(), False
        with pytest.raises(LockLostError, match="client is closed"):
            async with client.lock("a", ttl=60, interrupt=False) as lock:
                await asyncio.create_task(client.close())
                assert not lock.is_held
                with pytest.raises(LockTimeoutError):
                    await nodes[1].lock("a", timeout=1).__aenter__()
                has_ended = True
        assert has_ended

    on_node(test)


@pytest.mark.parametrize("enter", INSIDE)
def test_a_task_that_requests_a_lock_it_holds_gets_an_error_instead_of_a_deadlock(enter):
    async def test(nodes):
        with pytest.raises(RuntimeError, match="wait for itself"):
            await enter(nodes[1].lock("a"), nodes[1].lock("a", timeout=1).__aenter__)

    on_node(test)


@pytest.mark.slow
def test_a_client_logs_a_missing_quorum_as_a_cause_if_a_lock_request_gets_no_answer_within_its_ttl(caplog):
    async def main():
        nodes = await start_cluster(Service(), size=3, replay=False)
        await nodes.leader()
        nodes.partition([nodes[1]], [nodes[2]])
        asyncio.get_running_loop().call_later(3, nodes.heal)
        async with nodes.client().lock("a", ttl=1):
            pass

    run(main())
    [said] = [one for one in caplog.messages if "no answer within its ttl" in one]
    assert "quorum" in said


def test_losing_a_lock_does_not_swallow_an_unrelated_cancellation_of_the_holder():
    async def test(nodes):
        async def hold():
            async with nodes.client().lock("a", ttl=1):
                nodes[1].pause()
                try:
                    await asyncio.sleep(2)
                finally:
                    task.cancel()
                    await asyncio.sleep(1)

        await asyncio.wait([task := asyncio.create_task(hold())])
        assert task.cancelled()
        nodes[1].resume()

    on_node(test)


def test_a_lock_lost_in_a_generator_interrupts_the_consumer_only_when_the_generator_resumes():
    async def test(nodes):
        client, events = nodes.client(), []

        async def rows():
            async with client.lock("a", ttl=1):
                yield
                await asyncio.sleep(1)
                events.append("not interrupted")

        with pytest.raises(LockLostError):
            async for _ in rows():
                with pytest.raises(LockTimeoutError):
                    await client.lock("a", timeout=1).__aenter__()
                nodes[1].pause()
                await asyncio.sleep(2)
                events.append("consumed")
        assert events == ["consumed"]
        nodes[1].resume()

    on_node(test)


async def entered_by_call(block):
    await block.__aenter__()
    return lambda: block.__aexit__(None, None, None)


async def entered_on_stack(block):
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(block)
        return stack.pop_all().aclose


async def entered_in_generator(block):
    return await entered_by_call(wrapped(block))


passed_on = pytest.mark.parametrize("enter", [entered_by_call, entered_on_stack, entered_in_generator])


@either
@passed_on
def test_losing_a_lock_passed_to_another_task_raises_only_in_the_task_that_releases_it(kind, enter, caplog):
    async def test(nodes):
        leave = await enter(getattr(nodes.client(), kind)("a", ttl=1))
        nodes[1].pause()
        await asyncio.sleep(2)
        with pytest.raises(LockLostError):
            await asyncio.create_task(leave())
        nodes[1].resume()

    on_node(test)
    assert sum("was not interrupted" in one for one in caplog.messages) == 1


async def close_later(close):
    await asyncio.sleep(2)
    await close()


def test_losing_a_lock_does_not_interrupt_a_task_that_handed_it_off_with_pop_all():
    async def test(nodes):
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(nodes.client().lock("a", ttl=1))
            closing = asyncio.create_task(close_later(stack.pop_all().aclose))
        nodes[1].pause()
        await asyncio.wait([closing])
        assert isinstance(closing.exception(), LockLostError)
        nodes[1].resume()

    on_node(test)


def test_losing_a_lock_does_not_interrupt_a_task_that_passed_it_on_in_an_exit_stack_and_kept_no_reference():
    async def test(nodes):
        stack = AsyncExitStack()
        await stack.enter_async_context(nodes.client().lock("a", ttl=1))
        closing = asyncio.create_task(close_later(stack.aclose))
        del stack
        nodes[1].pause()
        await asyncio.wait([closing])
        assert isinstance(closing.exception(), LockLostError)
        nodes[1].resume()

    on_node(test)


@pytest.mark.parametrize("has_started", [True, False])
def test_a_task_can_wait_for_a_lock_whose_exit_stack_it_gave_to_another_task(has_started):
    async def work(stack):
        async with stack:
            await asyncio.sleep(1)

    async def test(nodes):
        stack = AsyncExitStack()
        await stack.enter_async_context(nodes[1].lock("a"))
        working = asyncio.create_task(work(stack))
        if has_started:
            await asyncio.sleep(0)
        async with nodes[1].lock("a"):
            assert working.done()

    on_node(test)


@pytest.mark.parametrize("is_direct", [True, False])
def test_a_task_that_repeatedly_acquires_a_lock_for_other_tasks_waits_for_each_to_release_it(is_direct):
    async def test(nodes):
        locks = []
        async with asyncio.TaskGroup() as tasks:
            for _ in range(3):
                stack, block = AsyncExitStack(), nodes[1].lock("a")
                entry = stack.push_async_exit(block).__aenter__() if is_direct else stack.enter_async_context(block)
                locks.append(await entry)
                assert [one for one in locks if one.is_held] == locks[-1:]
                tasks.create_task(close_later(stack.aclose))

    on_node(test)


@passed_on
def test_a_task_can_wait_for_a_lock_that_it_handed_off_to_another_task(enter):
    async def test(nodes):
        leave = await enter(nodes[1].lock("a"))

        async def leave_later():
            await asyncio.sleep(1)
            await leave()

        leaving = asyncio.create_task(leave_later())
        async with nodes[1].lock("a"):
            assert leaving.done()

    on_node(test)


async def use_with(thing):
    with thing:
        pass


async def use_async_with(thing):
    async with thing:
        pass


async def use_for(thing):
    for _ in thing:
        pass


async def use_async_for(thing):
    async for _ in thing:
        pass


@pytest.mark.parametrize(
    ("make", "pick", "use", "advice"),
    [
        (AsyncClient, lambda client: client, use_with, "async with"),
        (AsyncClient, lambda client: client.lock("a"), use_with, "async with"),
        (AsyncClient, lambda client: client.turn("a"), use_with, "async with"),
        (AsyncClient, lambda client: client.turn("a"), use_for, "async with"),
        (AsyncClient, lambda client: client.turn("a"), use_async_for, "async with"),
        (AsyncClient, lambda client: client.kv.watch(), use_for, "async for"),
        (AsyncClient, lambda client: client.table(STOCK).watch().batches(), use_for, "async for"),
        (connect, lambda client: client, use_async_with, "with"),
        (connect, lambda client: client.lock("a"), use_async_with, "with"),
        (connect, lambda client: client.turn("a"), use_async_with, "with"),
        (connect, lambda client: client.turn("a"), use_for, "with"),
        (connect, lambda client: client.kv.watch(), use_async_for, "for"),
    ],
)
def test_mixing_up_sync_and_async_with_or_for_raises_an_error_naming_the_right_statement(make, pick, use, advice):
    with pytest.raises(TypeError, match=f"write `{advice}`"):
        use(pick(make(None, "127.0.0.1:1"))).send(None)
