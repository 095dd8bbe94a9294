"""The loss of a lock interrupts only a task that is inside its block, and says that writes may have been applied."""

# ruff: noqa: PT012
import asyncio
import pickle
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext

import pytest

from pyraft.service import AsyncClient, LockLostError, Service, Table, connect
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
def test_a_write_that_is_interrupted_may_still_happen(kind, write):
    async def test(nodes):
        client = nodes.client()
        send, read = WRITES[write]
        with pytest.raises(LockLostError, match="may have been applied") as caught:
            async with getattr(client, kind)("a", ttl=1):
                nodes[1].pause()
                await send(client)
        nodes[1].resume()
        await asyncio.sleep(1)
        assert (await read(client), caught.value.may_still_happen) == (1, True)

    on_node(test)


@pytest.mark.parametrize("may_still_happen", [True, False])
def test_the_error_can_be_sent_to_another_process(may_still_happen):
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


inside = pytest.mark.parametrize(
    "enter",
    [in_plain_block, in_context_manager, in_dependency, in_outer_stack, in_generator, in_generator_with_default],
)


@either
@inside
def test_a_task_inside_the_block_is_interrupted(kind, enter):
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


@inside
def test_a_task_inside_the_block_does_not_wait_for_itself(enter):
    async def test(nodes):
        with pytest.raises(RuntimeError, match="wait for itself"):
            await enter(nodes[1].lock("a"), nodes[1].lock("a", timeout=1).__aenter__)

    on_node(test)


def test_the_loss_swallows_no_cancellation_by_another():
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


def test_the_consumer_of_a_generator_is_interrupted_only_when_it_is_back_in_the_block():
    async def test(nodes):
        client, events = nodes.client(), []

        async def rows():
            async with client.lock("a", ttl=1):
                yield
                await asyncio.sleep(1)
                events.append("not interrupted")

        with pytest.raises(LockLostError):
            async for _ in rows():
                with pytest.raises(RuntimeError, match="wait for itself"):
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
def test_only_the_task_that_leaves_a_block_that_was_passed_on_learns_of_the_loss(kind, enter):
    async def test(nodes):
        leave = await enter(getattr(nodes.client(), kind)("a", ttl=1))
        nodes[1].pause()
        await asyncio.sleep(2)
        with pytest.raises(LockLostError):
            await asyncio.create_task(leave())
        nodes[1].resume()

    on_node(test)


@passed_on
def test_a_task_waits_for_a_block_that_it_has_passed_on(enter):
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
def test_a_wrong_statement_names_the_right_one(make, pick, use, advice):
    with pytest.raises(TypeError, match=f"write `{advice}`"):
        use(pick(make(None, "127.0.0.1:1"))).send(None)
