"""Keys, locks and jobs of a service, on three nodes in virtual time."""

# ruff: noqa: PT012
import asyncio
import pickle
from itertools import pairwise

import pytest
from waiting import until

from pyraft.blocks import history
from pyraft.host import NotServedError
from pyraft.service import (
    ConflictError,
    HistoryLostError,
    KeysFullError,
    LockLostError,
    LockTimeoutError,
    Service,
)
from pyraft.service.store import state
from rafttest.service import run, start_cluster


def now():
    return asyncio.get_running_loop().now


def on_cluster(test, app=None):
    async def main():
        await test(await start_cluster(app or Service(), size=3, replay=False))

    run(main())


def others(nodes, node):
    return [id for id in (1, 2, 3) if id != node.id]


either = pytest.mark.parametrize(
    "pick", [lambda nodes: nodes[2].node, lambda nodes: nodes.client()], ids=["node", "client"]
)


# -- keys


@either
def test_key_value_store_returns_values_of_various_types_exactly_as_they_were_written(pick):
    async def test(nodes):
        kv = pick(nodes).kv
        values = {"a/": None, "a/ü": "Grüße", "a/\U0010ffff": b"\xff", "a/list": [1, 2.5, {"x": True}], "a0": 1, "a": 2}
        for key, value in values.items():
            revision = await nodes[1].kv.set(key, value)
            assert await kv.get(key, "absent") == value
            assert (await kv.find(key)).revision == revision
        items = await kv.items("a/")
        assert list(items.items()) == sorted((key, value) for key, value in values.items() if key.startswith("a/"))
        assert items.revision == revision
        assert [await kv.delete("a"), await kv.delete("a"), await kv.get("a", 7), await kv.find("a")] == [
            True,
            False,
            7,
            None,
        ]

    on_cluster(test)


@either
def test_only_one_of_two_concurrent_compare_and_sets_succeeds(pick):
    async def test(nodes):
        kv = pick(nodes).kv
        first, second = await asyncio.gather(*(kv.set("a", n, if_revision=0) for n in (1, 2)), return_exceptions=True)
        assert isinstance(second, ConflictError)
        assert pickle.loads(pickle.dumps(second)).revision == first
        assert str(second) == f"expected the key 'a' to be absent; it is at revision {first}"
        with pytest.raises(ConflictError):
            await kv.delete("a", if_revision=first + 1)
        assert await kv.get("a") == 1
        assert await kv.delete("a", if_revision=first)

    on_cluster(test)


def test_key_lock_and_job_calls_with_invalid_arguments_raise_without_adding_a_log_entry():
    async def test(nodes):
        node = await nodes.leader()
        kv = node.kv
        await kv.set("a", 1)
        before = node.node.group.status().applied
        for ask in (
            *(lambda ttl=ttl: kv.set("a", 2, ttl=ttl) for ttl in (0, -1, float("nan"), float("inf"), "5", True)),
            *(lambda value=value: kv.set("a", value) for value in (object(), 2**70, "\ud800")),
            *(lambda key=key: kv.set(key, 2) for key in (b"a", None, "\ud800")),
            lambda: kv.set("a", 2, if_revision=-1),
            lambda: anext(kv.watch(after=-1)),
            lambda: node.lock("a", ttl=0.01).__aenter__(),
            lambda: node.lock("a", timeout=-1).__aenter__(),
            lambda: node.lock(["a"]).__aenter__(),
            lambda: node.turn("a", every=0).__aenter__(),
        ):
            with pytest.raises((TypeError, ValueError)):
                await ask()
        assert node.node.group.status().applied == before

    on_cluster(test)


def test_a_full_key_store_refuses_only_writes_that_make_it_grow(monkeypatch):
    monkeypatch.setattr(state, "MAX_BYTES", 1000)

    async def test(nodes):
        await nodes[1].kv.set("a", "x" * 600)
        with pytest.raises(KeysFullError):
            await nodes[1].kv.set("b", "x" * 600)
        await nodes[1].kv.set("a", "y" * 600)
        with pytest.raises(KeysFullError):
            await nodes[1].kv.set("a", "z" * 1200)
        assert dict(await nodes[1].kv.items()) == {"a": "y" * 600}
        monkeypatch.setattr(state, "MAX_BYTES", 100)  # the store stays above this limit until the key is deleted
        await nodes[1].kv.set("a", "z" * 600)
        await nodes[1].kv.set("a", "z" * 300)
        await nodes[1].kv.delete("a")
        assert not await nodes[1].kv.items()

    on_cluster(test)


@pytest.mark.slow
@pytest.mark.parametrize("kills", [False, True])
def test_a_key_expires_on_time_with_or_without_a_failover(kills):
    async def test(nodes):
        leader = await nodes.leader()
        kv = nodes[others(nodes, leader)[0]].node.kv
        await kv.set("stays", 1, ttl=1)
        await kv.set("stays", 2)
        begin = now()
        revision = await kv.set("goes", 1, ttl=20)
        if kills:
            await asyncio.sleep(8)
            leader.kill()
        change = await anext(kv.watch(after=revision))
        assert (change.key, change.is_deleted) == ("goes", True)
        assert 20 <= now() - begin < 20.5
        assert await kv.items() == {"stays": 2}

    on_cluster(test)


@pytest.mark.long
def test_a_long_ttl_survives_snapshots_and_restarts_of_all_nodes():
    async def test(nodes):
        begin = now()
        await nodes[1].kv.set("a", 1, ttl=150)
        await asyncio.sleep(130)
        for id in (1, 2, 3):
            await nodes[id].run(nodes[id].node.group.snapshot())
        for id in (1, 2, 3):
            nodes[id].kill()
        for id in (1, 2, 3):
            await nodes[id].restart()
        assert [change.is_deleted async for change in _first(nodes[1].kv.watch(after=0), 2)] == [False, True]
        assert 150 <= now() - begin < 170

    on_cluster(test)


async def _first(watch, count):
    for _ in range(count):
        yield await anext(watch)


@pytest.mark.slow
def test_an_idle_group_proposes_nothing_and_quiesces_once_no_lock_or_key_with_a_ttl_remains():
    async def test(nodes):
        leader = await nodes.leader()
        await leader.kv.set("a", 1, ttl=1)
        async with leader.lock("a"):
            pass
        watching = asyncio.create_task(anext(nodes[1].node.kv.watch("other")))
        await asyncio.sleep(10)
        before = leader.node.group.status().applied
        await asyncio.sleep(70)
        assert leader.node.group.status().applied == before
        assert leader.node.group.driver.is_resting
        assert not watching.done()

    on_cluster(test)


@either
def test_a_watch_has_every_change_of_its_prefix_or_says_that_history_is_gone(pick, monkeypatch):
    monkeypatch.setattr(history, "MAX_EVENTS", 10)

    async def test(nodes):
        kv = pick(nodes).kv
        after = (await kv.items()).revision
        watch, slow = kv.watch("a", after=after), kv.watch("a", after=after)
        for number in range(12):
            await nodes[1].kv.set("b", number)
            revision = await nodes[1].kv.set("a", number)
            change = await anext(watch)
            assert (change.key, change.value, change.revision) == ("a", number, revision)
        for lost in (slow, kv.watch(after=revision + 1)):
            with pytest.raises(HistoryLostError, match="read the keys again"):
                await anext(lost)

    on_cluster(test)


@pytest.mark.slow
def test_a_watch_on_a_partitioned_node_raises_not_served_and_resumes_after_healing():
    async def test(nodes):
        watch = nodes[1].node.kv.watch(after=await nodes[1].kv.set("a", 0) - 1)
        await anext(watch)
        nodes.partition([1], [2, 3])
        await nodes[2].kv.set("a", 1)
        with pytest.raises(NotServedError):
            await asyncio.wait_for(anext(watch), 60)
        nodes.heal()
        assert (await anext(watch)).value == 1

    on_cluster(test)


# -- locks


@pytest.mark.slow
def test_a_lock_has_one_holder_at_a_time_and_alternates_between_processes():
    async def test(nodes):
        inside, order = [], []

        async def use(caller, name):
            async with caller.lock("a", ttl=0.5) as lock:
                inside.append(name)
                await asyncio.sleep(0.8)
                assert inside == [name]
                assert lock.is_held
                inside.clear()
                order.append((name, lock.token))
            assert not lock.is_held

        callers = {"node": nodes[1].node, "client": nodes.client()}
        await asyncio.gather(*(use(caller, name) for name, caller in callers.items() for _ in range(3)))
        assert all(one[0] != two[0] and one[1] < two[1] for one, two in pairwise(order))

    on_cluster(test)


@either
def test_a_lock_request_that_times_out_does_not_block_later_requests(pick):
    async def test(nodes):
        caller = pick(nodes)
        async with nodes[1].lock("a"):
            for asker, timeout in ((caller, 0), (caller, 1), (nodes[1], 0)):
                with pytest.raises(LockTimeoutError):
                    async with asker.lock("a", timeout=timeout):
                        pytest.fail("two holders")
            with pytest.raises(RuntimeError, match="wait for itself"):
                await nodes[1].lock("a").__aenter__()
        with pytest.raises(LockTimeoutError):  # before the answer
            await caller.lock("a", timeout=1e-6).__aenter__()
        await asyncio.sleep(0.5)
        with pytest.raises(TimeoutError, match="mine"):
            async with caller.lock("a", timeout=0):
                raise TimeoutError("mine")

    on_cluster(test)


@pytest.mark.slow
def test_a_partitioned_lock_holder_is_interrupted_before_the_next_holder_begins():
    async def test(nodes):
        events = []

        async def hold():
            with pytest.raises(LockLostError):
                async with nodes[1].lock("a", ttl=5):
                    nodes.partition([1], [2, 3])
                    events.append("first")
                    await asyncio.sleep(1000)
            events.append("lost")
            assert not asyncio.current_task().cancelling()

        holder = asyncio.create_task(hold())
        await until(lambda: events)
        async with nodes[2].lock("a"):
            assert events == ["first", "lost"]
        await holder

    on_cluster(test)


@pytest.mark.long
def test_a_lock_outlasts_an_election():
    async def test(nodes):
        leader = await nodes.leader()
        async with nodes.client().lock("a") as lock:
            leader.kill()
            await asyncio.sleep(30)
            lock.check()

    on_cluster(test)


def test_fencing_tokens_and_key_revisions_after_a_restore_exceed_those_issued_since_the_backup():
    old = state.StoreState()
    old.begin_epoch(1000)
    old.put("a", b"\x01", 0, None)
    backup = old.capture()()
    token, _ = old.enqueue("a", 1000, True)
    revision = old.put("a", b"\x02", 0, None)
    new = state.StoreState.from_snapshot(backup)
    new.begin_epoch(1001)
    assert new.enqueue("a", 1000, True)[0] > token
    assert new.put("a", b"\x03", 0, None) > revision
    with pytest.raises(HistoryLostError):
        new.changes("", revision)


def test_a_duplicate_command_to_advance_the_lease_clock_does_not_expire_a_key_early():
    store = state.StoreState()
    store.put("a", b"\x01", 1000, None)
    store.step(0, 5000)
    store.step(1, 600)
    store.step(1, 700)
    assert store.find("a") is not None
    store.step(2, 400)
    assert store.find("a") is None


# -- jobs


@pytest.mark.slow
def test_a_job_keeps_its_period_across_errors_and_leaders(caplog):
    app, turns = Service(), []

    @app.singleton(every=10)
    async def report(turn):
        turns.append((turn.number, turn.token, now()))
        await app.kv.set("last", turn.number)
        if turn.number == 2:
            raise ValueError("no paper")

    async def test(nodes):
        await until(lambda: len(turns) == 3)
        await asyncio.sleep(3)
        (await nodes.leader()).kill()
        await until(lambda: len(turns) == 5)

    on_cluster(test, app)
    assert [number for number, _, _ in turns] == [1, 2, 3, 4, 5]
    assert all(one[1] < two[1] and 9.99 <= two[2] - one[2] < 10.5 for one, two in pairwise(turns))
    assert "turn 2 of the job report has failed" in caplog.text


@pytest.mark.slow
def test_an_endless_job_is_cancelled_on_a_partitioned_node_before_it_starts_elsewhere():
    app, events = Service(), []

    @app.singleton()
    async def watchman(turn):
        events.append(("start", app.local.id))
        try:
            await asyncio.Event().wait()
        finally:
            events.append(("end", app.local.id))

    async def test(nodes):
        first = await nodes.leader()
        await asyncio.sleep(30)
        nodes.partition([first.id], others(nodes, first))
        await until(lambda: len(events) == 3)
        assert events[:2] == [("start", first.id), ("end", first.id)]
        assert events[2][1] != first.id

    on_cluster(test, app)


@pytest.mark.slow
def test_each_job_run_goes_to_one_worker_and_a_shorter_period_takes_effect():
    async def test(nodes):
        turns = []

        async def work(client):
            while True:
                async with client.turn("a", every=2) as turn:
                    turns.append((turn.number, now()))

        async with nodes[1].turn("a", every=86_400):
            pass
        for _ in range(3):
            asyncio.create_task(work(nodes.client()))  # noqa: RUF006
        await until(lambda: len(turns) == 4)
        assert [number for number, _ in turns] == [2, 3, 4, 5]
        assert all(1.9 < two[1] - one[1] < 3 for one, two in pairwise(turns))

    on_cluster(test)


def test_singleton_refuses_duplicate_jobs_wrong_signatures_and_a_zero_period():
    app = Service()

    async def job(turn):
        pass

    async def without_turn():
        pass

    assert app.singleton(job) is job
    for wrong, text in ((job, "already"), (without_turn, "one parameter"), (lambda turn: None, "async def")):
        with pytest.raises((TypeError, ValueError), match=text):
            app.singleton(every=1)(wrong)
    with pytest.raises(ValueError, match="every"):
        app.singleton(every=0)


@pytest.mark.slow
def test_a_lock_outlives_a_leader_that_falls_silent():
    async def main():
        nodes = await start_cluster(Service(), replay=False)
        client, leader = nodes.client(), await nodes.leader()
        async with client.lock("a") as held:
            await asyncio.sleep(2.6)  # a renewal is nearly due
            leader.pause()
            await asyncio.sleep(30)
            assert held.is_held
        began = now()
        for _ in nodes:  # each begins with the first address
            await nodes.client().kv.set("k", 1)
        assert now() - began < 3 * 2.5

    for seed in range(3):
        run(main(), seed=seed)


def test_a_job_that_awaits_a_cancelled_task_runs_again(caplog):
    service, runs = Service(), []

    async def slip(name):
        runs.append(name)
        helper = asyncio.create_task(asyncio.sleep(1))
        helper.cancel()
        await helper

    @service.singleton(every=1)
    async def job(turn):
        await slip("job")

    @service.while_running
    async def task(node):
        await slip("task")

    async def main():
        await start_cluster(service, 1, replay=False)
        await asyncio.sleep(10)

    run(main())
    assert min(runs.count("job"), runs.count("task")) >= 5
    assert "of the job job has failed" in caplog.text


def test_entering_a_lock_object_a_second_time_raises_runtime_error():
    async def main():
        client = (await start_cluster(Service(), 1, replay=False)).client()
        async with (lock := client.lock("a")):
            pass
        with pytest.raises(RuntimeError, match=r"call lock\(\) or turn\(\) for each block"):
            async with lock:
                pass

    run(main())
