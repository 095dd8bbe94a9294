"""A release that a busy node refuses is retried in the background, until the lease ends or the locks are closed."""

import asyncio
import math
from contextlib import suppress
from itertools import pairwise

import pytest

from pyraft.host import GroupOptions, NotServedError, RemovedError, SessionExpiredError
from pyraft.service import LockTimeoutError, Service
from pyraft.service.store.state import StoreState
from rafttest.service import run, start_cluster

TTL = 300


def now():
    return asyncio.get_running_loop().time()


def busy():
    return NotServedError("too many requests wait", may_still_happen=False)


class Refusals:
    """Makes the releases of `client` fail for `seconds`, and records when each was sent, with its arguments."""

    def __init__(self, client, seconds=math.inf, error=busy):
        self.times, self.arguments = [], []
        call, end = client.call, now() + seconds

        async def refusing(method, *arguments):
            if method in (StoreState.release, StoreState.end_turn):
                self.times.append(now())
                self.arguments.append(arguments)
                if now() < end:
                    raise error()
            return await call(method, *arguments)

        client.call = refusing


def on_node(test, options=None):
    async def main():
        await test(await start_cluster(Service(), size=1, options=options, replay=False))

    run(main())


async def is_free(client, name):
    with suppress(LockTimeoutError):
        async with client.lock(name, timeout=0):
            return True
    return False


@pytest.mark.slow
def test_all_locks_are_freed_when_simultaneous_releases_exceed_the_request_limit():
    names = [f"row-{number}" for number in range(40)]

    async def hold_all(node):
        done, holders = asyncio.Event(), []

        async def hold(name, inside):
            async with node.lock(name, ttl=TTL):
                inside.set()
                await done.wait()

        for name in names:
            holders.append(asyncio.create_task(hold(name, inside := asyncio.Event())))
            await inside.wait()
        done.set()
        await asyncio.gather(*holders)

    async def test(nodes):
        await nodes[1].run(hold_all(nodes[1].node))
        await asyncio.sleep(10)
        client = nodes.client()
        assert [name for name in names if not await is_free(client, name)] == []

    on_node(test, GroupOptions(max_requests=8))


async def end_a_block(client, _):
    async with client.lock("job:a", ttl=TTL):
        pass


async def end_a_turn(client, _):
    async with client.turn("a", every=1, ttl=TTL):
        pass


async def time_out_in_the_queue(client, rival):
    async with rival.lock("job:a"):
        with pytest.raises(LockTimeoutError):
            async with client.lock("job:a", ttl=TTL, timeout=1):
                pass


async def cancel_before_the_token_arrives(client, rival):
    asking = asyncio.create_task(end_a_block(client, rival))
    await asyncio.sleep(0)
    asking.cancel()
    await asyncio.wait([asking])


@pytest.mark.parametrize("give_up", [end_a_block, end_a_turn, time_out_in_the_queue, cancel_before_the_token_arrives])
def test_a_refused_lock_release_is_retried_in_the_background_without_blocking_the_caller(give_up):
    async def test(nodes):
        client, rival, begin = nodes.client(), nodes.client(), now()
        refusals = Refusals(client, seconds=10)
        await give_up(client, rival)
        assert now() - refusals.times[0] < 0.5
        assert not await is_free(rival, "job:a")
        await asyncio.sleep(20)
        assert await is_free(rival, "job:a")
        assert sum(time >= begin + 10 for time in refusals.times) == 1
        assert len(set(refusals.arguments)) == 1, "a retry does not change the time at which a turn ended"

    on_node(test)


def test_lock_release_retries_back_off_exponentially_and_stop_when_the_ttl_expires():
    async def test(nodes):
        client = nodes.client()
        refusals = Refusals(client)
        async with client.lock("a", ttl=10):
            pass
        await asyncio.sleep(60)
        pauses = [later - earlier for earlier, later in pairwise(refusals.times)]
        assert pauses == pytest.approx([0.1, 0.2, 0.4, 0.8, 1.6, 2, 2, 2], abs=0.01)

    on_node(test)


@pytest.mark.parametrize(("error", "is_retried"), [(SessionExpiredError, True), (RemovedError, False)])
def test_a_release_is_retried_after_an_expired_session_but_not_after_the_nodes_removal(error, is_retried):
    async def test(nodes):
        client = nodes.client()
        refusals = Refusals(client, error=error)
        await end_a_block(client, None)
        await asyncio.sleep(1)
        assert (len(refusals.times) > 1) == is_retried

    on_node(test)


@pytest.mark.parametrize("has_block_ended", [True, False])
def test_client_close_stops_release_retries_without_waiting_for_them(has_block_ended):
    async def test(nodes):
        client = nodes.client()
        refusals = Refusals(client)

        async def hold():
            async with client.lock("a", ttl=TTL):
                await asyncio.sleep(1 if has_block_ended else TTL)

        holder = asyncio.create_task(hold())
        await asyncio.sleep(5)
        begin = now()
        await client.close()
        assert now() - begin < 0.1
        sent = len(refusals.times)
        await asyncio.gather(holder, asyncio.sleep(10), return_exceptions=True)
        assert len(refusals.times) == sent > 0

    on_node(test)
