"""The cost, limits and failover of watches, key listings and lock waiters, in virtual time."""

import asyncio
import pickle
from contextlib import suppress

import pytest

from pyraft.blocks import history
from pyraft.host import GroupOptions, NotServedError
from pyraft.service import HistoryLostError, LockLostError, LockTimeoutError, Service, TooManyItemsError
from pyraft.service.server import client_port
from pyraft.service.statemachine.machine import Machine
from pyraft.service.store import key_queries, watch_feeds
from pyraft.service.store.state import StoreState
from rafttest.service import run, start_cluster

either = pytest.mark.parametrize(
    "pick", [lambda nodes: nodes[2].node, lambda nodes: nodes.client()], ids=["node", "client"]
)


def now():
    return asyncio.get_running_loop().now


def on_cluster(test, **options):
    async def main():
        await test(await start_cluster(Service(), size=3, replay=False, **options))

    run(main())


def count_calls(monkeypatch, owner, name):
    calls, function = [], getattr(owner, name)

    def counted(*args):
        calls.append(now())
        return function(*args)

    monkeypatch.setattr(owner, name, counted)
    return calls


async def begun(kv, prefix):
    """Return a watch that has had one change."""
    watch = kv.watch(prefix, after=await kv.set(prefix, 0) - 1)
    await anext(watch)
    return watch


async def flood(kv, prefix="other/", value=0):
    await asyncio.gather(*(kv.set(f"{prefix}{number}", value) for number in range(50)))


async def use(caller, name="a", **options):
    async with caller.lock(name, ttl=600, **options):
        await asyncio.Event().wait()


async def is_free(caller, name="a"):
    with suppress(LockTimeoutError):
        async with caller.lock(name, timeout=0):
            return True
    return False


# -- watches


@pytest.mark.slow
@either
def test_idle_watches_do_no_work_for_other_keys_and_do_not_poll(pick, monkeypatch):
    looks = count_calls(monkeypatch, history.History, "since")

    async def test(nodes):
        kv = pick(nodes).kv
        waiting = [asyncio.create_task(anext(kv.watch(f"user/{number}/"))) for number in range(20)]
        await asyncio.sleep(1)
        looks.clear()
        for number in range(20):
            await nodes[1].kv.set("other", number)
            await asyncio.sleep(0.1)
        assert not looks
        await nodes[1].kv.set("user/7/a", 1)
        await asyncio.sleep(0.1)
        assert [number for number, task in enumerate(waiting) if task.done()] == [7]

    on_cluster(test)


@pytest.mark.slow
def test_more_watches_than_the_request_limit_delay_no_call_of_their_client():
    async def test(nodes):
        kv = nodes.client().kv
        waiting = [asyncio.create_task(anext(kv.watch(f"user/{number}/"))) for number in range(1500)]
        await asyncio.sleep(1)
        began = now()
        await kv.set("user/1499/a", 1)
        assert (await waiting[-1]).value == await kv.get("user/1499/a") == 1
        assert now() - began < 0.2

    on_cluster(test)


@either
def test_a_watch_misses_no_change_when_writes_to_other_keys_overflow_the_change_history(pick, monkeypatch):
    monkeypatch.setattr(history, "MAX_EVENTS", 10)

    async def test(nodes):
        watch, writer = await begun(pick(nodes).kv, "mine"), nodes[1].node.kv
        for value in range(3):
            await asyncio.gather(flood(writer), writer.set("mine", value), flood(writer))
            await flood(writer)
            assert (await anext(watch)).value == value

    on_cluster(test)


@pytest.mark.parametrize("has_missed", [False, True])
def test_a_watch_resumes_after_a_failover_unless_a_missed_change_has_left_the_history(has_missed, monkeypatch):
    monkeypatch.setattr(history, "MAX_EVENTS", 10)

    async def test(nodes):
        kv = nodes.client().kv
        watch = await begun(kv, "mine")
        if has_missed:
            await kv.set("mine", 1)
        await flood(kv)
        (await nodes.leader()).kill()
        await kv.set("mine", 2)
        if has_missed:
            with pytest.raises(HistoryLostError):
                await anext(watch)
        else:
            assert (await anext(watch)).value == 2

    on_cluster(test)


@pytest.mark.parametrize("how", ["transfer", "pause"])
def test_a_clients_pending_watch_moves_to_the_new_leader(how, monkeypatch):
    monkeypatch.setattr(client_port, "_HOLD_SECONDS", 25)

    async def test(nodes):
        waiting = asyncio.create_task(anext(await begun(nodes.client().kv, "mine")))
        await asyncio.sleep(1)
        old, new = await nodes.leader(), (await nodes.followers())[0]
        if how == "pause":
            old.pause()
            await asyncio.sleep(5)
        else:
            await old.run(old.node.group.transfer(new.id))
        await new.kv.set("mine", 1)
        assert (await asyncio.wait_for(waiting, 2)).value == 1
        old.resume()

    on_cluster(test)


@pytest.mark.slow
def test_a_clients_watch_gets_a_change_without_a_polling_delay():
    async def test(nodes):
        watch = await begun(nodes.client().kv, "mine")
        for value in range(3):
            revision = await nodes[1].kv.set("mine", value)
            began = now()
            assert (await anext(watch)).revision == revision
            assert now() - began < 0.02

    on_cluster(test)


@pytest.mark.slow
def test_a_clients_watch_leaves_a_partitioned_leader_and_gets_the_next_change(monkeypatch):
    monkeypatch.setattr(client_port, "_HOLD_SECONDS", 25)

    async def test(nodes):
        waiting = asyncio.create_task(anext(await begun(nodes.client().kv, "mine")))
        await asyncio.sleep(0.1)
        old, others = await nodes.leader(), await nodes.followers()
        nodes.partition([old], others)
        await asyncio.sleep(10)
        await others[0].kv.set("mine", 1)
        assert (await asyncio.wait_for(waiting, 5)).value == 1
        nodes.heal()

    on_cluster(test)


@pytest.mark.slow
def test_a_watch_on_a_follower_misses_no_change_when_the_follower_installs_a_snapshot(monkeypatch):
    installs = count_calls(monkeypatch, Machine, "install_files")

    async def test(nodes):
        leader, (behind, other) = await nodes.leader(), await nodes.followers()
        watch = await begun(behind.node.kv, "mine")
        nodes.partition([behind], [leader, other])
        await leader.kv.set("mine", 1)
        await asyncio.sleep(30)
        for _ in range(4):
            await flood(leader.kv)
            await leader.run(leader.node.group.snapshot())
        nodes.heal()
        await nodes.until(lambda: installs, what="a snapshot")
        assert (await anext(watch)).value == 1
        waiting = asyncio.create_task(anext(watch))
        await asyncio.sleep(0.5)
        await leader.kv.set("mine", 2)
        assert (await asyncio.wait_for(waiting, 1)).value == 2

    on_cluster(
        test, options=GroupOptions(snapshot_entries=5, catch_up_entries=0, catch_up_bytes=0, slow_follower_bytes=0)
    )


@either
def test_a_watch_from_a_future_revision_raises_history_lost_with_the_current_revision(pick):
    async def test(nodes):
        kv = pick(nodes).kv
        revision = await kv.set("a", 1)
        with pytest.raises(HistoryLostError, match=f"{revision + 5} is in the future: .* {revision}\\.") as caught:
            await anext(kv.watch(after=revision + 5))
        copy = pickle.loads(pickle.dumps(caught.value))
        assert (str(copy), copy.oldest) == (str(caught.value), caught.value.oldest)

    on_cluster(test)


def test_a_slow_watch_that_overflows_its_buffer_fails_without_affecting_another_watch(monkeypatch):
    monkeypatch.setattr(history, "MAX_EVENTS", 10)
    monkeypatch.setattr(watch_feeds, "MAX_FEED_BYTES", 20_000)

    async def test(nodes):
        kv = nodes[1].node.kv
        slow, quiet = await begun(kv, "busy/"), await begun(kv, "quiet/")
        await kv.set("quiet/", 1)
        await flood(kv, "busy/", bytes(1000))
        assert (await anext(quiet)).value == 1
        with pytest.raises(HistoryLostError):
            await anext(slow)

    on_cluster(test)


@pytest.mark.slow
def test_a_watch_response_holds_only_the_oldest_changes_once_it_reaches_its_byte_limit():
    async def test(nodes):
        client = nodes.client()
        after = (await client.kv.items()).revision
        await flood(client.kv, value=bytes(50_000))
        reached, events = await client.call(StoreState.changes, "", after)
        assert (len(events), reached) == (21, after + 21)

    on_cluster(test)


@pytest.mark.slow
def test_a_client_polls_if_its_node_does_not_hold_the_read(monkeypatch):
    def refuse(*_):
        raise ValueError("expected a request that this node knows")

    monkeypatch.setattr(client_port.Port, "hold", refuse)

    async def test(nodes):
        client = nodes.client()
        waiting = asyncio.create_task(anext(await begun(client.kv, "a")))
        await asyncio.sleep(2)
        await flood(client.kv, "a")
        assert (await asyncio.wait_for(waiting, 1)).key == "a0"

    on_cluster(test)


# -- pages


@either
def test_paged_key_listings_return_each_key_once_and_end_each_page_at_the_count_or_byte_limit(pick, monkeypatch):
    monkeypatch.setattr(key_queries, "PAGE_BYTES", 1000)

    async def test(nodes):
        kv = pick(nodes).kv
        await asyncio.gather(flood(kv, "a/", bytes(100)), kv.set("a/", 0), kv.set("a", 0), kv.set("b", 0))
        for limit, count in ((3, 17), (1000, 6)):
            pages = [await kv.items("a/", limit=limit)]
            while pages[-1].more and len(pages) < 100:
                pages.append(await kv.items("a/", after=pages[-1].last, limit=limit))
            assert [key for page in pages for key in page] == list(await kv.items("a/"))
            assert len(pages) == count
        assert await kv.items("a/", after="z") == {}
        with pytest.raises(ValueError, match="limit"):
            await kv.items(limit=0)

    on_cluster(test)


@pytest.mark.slow
def test_a_clients_oversized_key_listing_raises_too_many_items_error_before_the_reply_is_built(monkeypatch):
    monkeypatch.setattr(client_port, "MAX_ANSWER_BYTES", 4000)
    answers = count_calls(monkeypatch, Machine, "answer")

    async def test(nodes):
        await flood(nodes[1].kv, value=bytes(100))
        with pytest.raises(TooManyItemsError, match="pages"):
            await nodes.client().kv.items()
        assert not answers
        assert len(await nodes.client().kv.items("other/1")) == 11
        assert len(await nodes[1].kv.items()) == 50

    on_cluster(test)


@pytest.mark.slow
def test_a_node_pauses_between_its_replies_to_concurrent_large_key_listings(monkeypatch):
    answers = count_calls(monkeypatch, Machine, "answer")

    async def test(nodes):
        kv = (await nodes.leader()).node.kv
        await flood(kv, value=bytes(2000))
        await asyncio.gather(*(kv.items() for _ in range(10)))
        assert answers[-1] - answers[0] > 0.01

    on_cluster(test)


@pytest.mark.slow
def test_a_burst_of_slow_reads_does_not_hold_back_a_write_until_it_ends(monkeypatch):
    answer = Machine.answer

    def slowly(self, request):
        asyncio.get_running_loop()._now += 0.1
        return answer(self, request)

    async def test(nodes):
        kv = nodes.client().kv
        await kv.set("a", 1)
        monkeypatch.setattr(Machine, "answer", slowly)
        reads = asyncio.gather(*(kv.items() for _ in range(50)))
        await asyncio.sleep(0.2)
        await kv.set("a", 2)
        assert {items["a"] for items in await reads} == {1, 2}

    on_cluster(test)


# -- locks and turns


@pytest.mark.slow
@either
def test_lock_and_job_waiters_are_woken_promptly_without_polling(pick, monkeypatch):
    looks = count_calls(monkeypatch, StoreState, "_place")

    async def test(nodes):
        caller = pick(nodes)

        async def get(block):
            async with block:
                return now()

        async with nodes[1].lock("a", ttl=600):
            waiting = asyncio.create_task(get(caller.lock("a", ttl=600)))
            await asyncio.sleep(1)
            looks.clear()
            await flood(nodes[1].kv)
            await asyncio.sleep(1)
            assert not looks
        assert await waiting - (began := now()) < 0.1
        await get(caller.turn("b", every=2))
        assert 2 <= await get(caller.turn("b", every=2)) - began < 3

    on_cluster(test)


def test_a_lock_waiter_that_times_out_leaves_the_queue():
    async def test(nodes):
        async with nodes[1].lock("a"):
            for timeout in (0.5, 1e-6):
                with pytest.raises(LockTimeoutError):
                    await use(nodes.client(), timeout=timeout)
                assert len((await nodes.leader()).state(StoreState).queues["a"]) == 1

    on_cluster(test)


@pytest.mark.parametrize("is_node", [False, True])
def test_closing_a_client_or_node_interrupts_its_lock_holders_and_waiters_and_frees_their_locks(is_node):
    async def test(nodes):
        caller = nodes[2].node if is_node else nodes.client()
        async with nodes[1].lock("b"):
            tasks = [asyncio.create_task(use(caller, name)) for name in "aab"]
            await asyncio.sleep(1)
            await (nodes[2].stop() if is_node else caller.close())
            errors = await asyncio.wait_for(asyncio.gather(*tasks, return_exceptions=True), 1)
            assert list(map(type, errors)) == [LockLostError, NotServedError, NotServedError]
        assert await is_free(nodes[1], "a")
        assert await is_free(nodes[1], "b")

    on_cluster(test)


@pytest.mark.slow
def test_client_close_returns_in_bounded_time_and_releases_no_lock_still_in_use():
    async def test(nodes):
        client = nodes.client()

        async def linger():
            async with client.lock("a", ttl=600):
                with suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
                await asyncio.sleep(10)

        task = asyncio.create_task(linger())
        await asyncio.sleep(1)
        await asyncio.wait_for(client.close(), 3)
        assert not await is_free(nodes[1])
        with pytest.raises(LockLostError):
            await task
        client = nodes.client()
        task = asyncio.create_task(use(client, "b"))
        await asyncio.sleep(1)
        for node in nodes:
            node.pause()
        await asyncio.wait_for(client.close(), 3)
        with pytest.raises(LockLostError):
            await task
        for node in nodes:
            node.resume()

    on_cluster(test)
