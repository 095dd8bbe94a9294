"""The writes of a lock's block, a job or a leader's task depend on that lock or term. In virtual time."""

import asyncio
import functools
import pickle
from contextlib import AsyncExitStack, suppress
from types import SimpleNamespace

import pytest
from shops import Shop

from pyraft.host import RequestRefusedError, TermChangedError
from pyraft.service import CommandError, LockLostError, Service, Table, unfenced
from pyraft.service.statemachine.envelope import ENVELOPE, wrap
from pyraft.service.statemachine.protocol_versions import raise_level
from pyraft.service.store.state import StoreState
from rafttest.service import run, start_cluster

COUNTS = Table("counts/", int)


def virtual(test):
    @functools.wraps(test)
    def running(*args, **kwargs):
        run(test(*args, **kwargs), seconds=600)

    return running


async def set_count(tx):
    tx.set(COUNTS, "a", 1)


WRITES = {
    "set": lambda caller: caller.kv.set("new", 1),
    "delete": lambda caller: caller.kv.delete("old"),
    "table": lambda caller: caller.table(COUNTS).set("a", 1),
    "transaction": lambda caller: caller.transact(set_count),
    "command": lambda caller: caller.call(Shop.add, "tea"),
}


async def single():
    """Return a cluster of one node, and that node. The test calls it directly, as an application does."""
    nodes = await start_cluster(Service(Shop), size=1, replay=False)
    return nodes, (await nodes.leader()).node


async def contents(caller):
    return dict(await caller.kv.items()), await caller.call(Shop.items)


async def later(caller, key="late"):
    await asyncio.sleep(5)
    await caller.kv.set(key, 1)


async def take_away(nodes, lock):
    """End the lease without the holder's knowledge, as if it were paused just after its last look at the clock."""
    await nodes.client().call(StoreState.release, lock.name, lock.token)
    assert lock.is_held


@pytest.mark.parametrize("through", ["node", "client"])
@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
@virtual
async def test_the_service_applies_a_write_of_the_holder_and_refuses_that_of_a_former_holder(write, through):
    nodes, node = await single()
    caller = node if through == "node" else nodes.client()
    await caller.kv.set("old", 1)
    before = await contents(caller)
    with pytest.raises(LockLostError, match=r"the lock 'a' .* `with unfenced\(\):`") as caught:  # noqa: PT012
        async with caller.lock("a") as lock, caller.lock("inner"):
            await take_away(nodes, lock)
            await write(caller)
    assert not caught.value.may_still_happen
    assert await contents(caller) == before
    async with caller.lock("a"):
        await write(caller)
    assert await contents(caller) != before


@pytest.mark.slow
@virtual
async def test_a_paused_holder_does_not_overwrite_its_successor_and_the_log_replays_alike():
    nodes = await start_cluster(app := Service())
    first, second = await nodes.followers()

    async def work():
        async with app.lock("a", ttl=5):
            first.pause()
            await app.kv.set("owner", "first")

    late = asyncio.create_task(first.run(work()))
    await asyncio.sleep(1)
    async with second.lock("a"):
        await second.kv.set("owner", "second")
    first.resume()
    with pytest.raises(LockLostError):
        await late
    await asyncio.sleep(5)
    assert await second.kv.get("owner") == "second"


@virtual
async def test_a_fenced_command_that_fails_is_skipped_like_any_other():
    _, node = await single()
    async with node.lock("a"):
        with pytest.raises(CommandError):
            await node.call(Shop.divide, 0)
        assert await node.call(Shop.add, "tea") == 1


@virtual
async def test_a_loop_that_retries_refused_writes_at_once_is_still_cancelled():
    nodes, node = await single()
    with pytest.raises(LockLostError, match="could not be renewed"):  # noqa: PT012
        async with node.lock("a", ttl=1) as lock:
            await take_away(nodes, lock)
            for _ in range(1000):
                with suppress(Exception):
                    await node.kv.set("late", 1)
            pytest.fail("the loop has kept the event loop from cancelling it")
    assert await node.kv.get("late") is None


@virtual
async def test_a_refused_cleanup_does_not_hide_that_an_interrupted_write_may_still_happen():
    nodes, node = await single()
    with pytest.raises(LockLostError) as caught:  # noqa: PT012
        async with node.lock("a", ttl=1) as lock:
            await take_away(nodes, lock)
            try:
                await asyncio.sleep(5)
            finally:
                await node.kv.set("cleanup", 1)
    assert caught.value.may_still_happen
    assert await node.kv.get("cleanup") is None


@pytest.mark.parametrize(("ending", "is_free"), [("return", True), ("raise", True), ("cancel", False), ("lose", False)])
@virtual
async def test_a_task_that_outlives_its_block_writes_unless_that_was_cancelled_or_lost(ending, is_free):
    nodes, node = await single()
    with suppress(LookupError, TimeoutError, LockLostError):
        async with asyncio.timeout(1 if ending == "cancel" else None), node.lock("a", ttl=1) as lock:
            child = asyncio.create_task(later(node, "child"))
            with unfenced():
                shared = asyncio.create_task(later(node, "shared"))
            if ending == "raise":
                raise LookupError
            if ending == "lose":
                await take_away(nodes, lock)
            await asyncio.sleep(2)
    await node.kv.set("after", 1)
    await asyncio.gather(shared, later(node, "started after"))
    with suppress(LockLostError):
        await child
    assert set(await node.kv.items()) == {"after", "shared", "started after", *["child"] * is_free}


@virtual
async def test_a_task_group_in_a_block_writes_and_a_cancelled_block_cleans_up_under_its_lock():
    _, node = await single()
    with suppress(TimeoutError):
        async with asyncio.timeout(1), node.lock("a"):
            async with asyncio.TaskGroup() as group:
                for key in "xy":
                    group.create_task(node.kv.set(key, 1))
            try:
                await asyncio.sleep(2)
            finally:
                await node.kv.set("cleanup", 1)
    assert set(await node.kv.items()) == {"x", "y", "cleanup"}


@virtual
async def test_a_task_of_a_cancelled_block_writes_once_it_has_taken_the_same_lock():
    _, node = await single()

    async def finish(name):
        async with node.lock(name):
            await later(node, name)

    with suppress(TimeoutError):
        async with asyncio.timeout(1), node.lock("a"):
            same, other = asyncio.create_task(finish("a")), asyncio.create_task(finish("b"))
            await asyncio.sleep(2)
    await same
    with pytest.raises(LockLostError, match="'a'"):
        await other
    assert set(await node.kv.items()) == {"a"}


@virtual
async def test_both_tasks_are_free_if_one_leaves_the_lost_lock_that_the_other_has_entered():
    nodes, node = await single()
    stack = AsyncExitStack()
    await take_away(nodes, await stack.enter_async_context(node.lock("a", ttl=1, interrupt=False)))
    await asyncio.sleep(2)

    async def leave():
        with pytest.raises(LockLostError):
            await stack.aclose()
        await node.kv.set("left", 1)

    await asyncio.create_task(leave())
    await asyncio.gather(node.kv.set("entered", 1))
    assert set(await node.kv.items()) == {"left", "entered"}


@virtual
async def test_a_lost_lock_fences_neither_reads_nor_locks_nor_another_client():
    nodes, node = await single()
    with suppress(LockLostError):
        async with node.lock("a", ttl=1, interrupt=False) as lock:
            await take_away(nodes, lock)
            await asyncio.sleep(2)
            await nodes.client().kv.set("other", 1)
            async with node.lock("b", ttl=1):
                await asyncio.sleep(2)
                with unfenced():
                    await node.kv.set("read", await node.kv.get("other"))
    assert await node.kv.get("read") == 1


@virtual
async def test_a_write_that_the_orderly_release_has_overtaken_is_applied_once(monkeypatch):
    _, node = await single()
    propose = node.group.propose

    async def slowly(data, **options):
        if data.startswith(ENVELOPE):
            await asyncio.sleep(2)
        return await propose(data, **options)

    monkeypatch.setattr(node.group, "propose", slowly)
    async with node.lock("a"):
        write = asyncio.create_task(node.call(Shop.add, "tea"))
        await asyncio.sleep(1)
    assert await write == await node.call(Shop.count, "tea") == 1


@virtual
async def test_a_block_saves_its_progress_when_its_node_stops():
    nodes = await start_cluster(app := Service(), replay=False)
    node, other = await nodes.followers()

    async def work():
        with suppress(LockLostError):
            async with app.lock("a"):
                try:
                    await asyncio.Event().wait()
                finally:
                    await app.kv.set("progress", 1)

    working = asyncio.create_task(node.run(work()))
    await asyncio.sleep(1)
    await node.stop()
    await working
    assert await other.kv.get("progress") == 1


# -- jobs and the leader's tasks


async def hand_over(nodes):
    await asyncio.sleep(1)
    leader = await nodes.leader()
    await leader.run(leader.node.group.transfer())
    await asyncio.sleep(10)
    return await nodes.leader()


@pytest.mark.parametrize("swallows", [False, True])
@virtual
async def test_a_job_saves_its_progress_in_a_hand_over_but_the_task_that_it_leaves_does_not_write(swallows):
    nodes, children = await start_cluster(app := Service(), replay=False), []

    @app.singleton
    async def job(turn):
        if turn.number == 1:
            children.append(asyncio.create_task(later(app)))
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                await app.kv.set("progress", 1)
                if not swallows:
                    raise

    assert set(await (await hand_over(nodes)).kv.items()) == {"progress"}
    assert isinstance(children[0].exception(), LockLostError)


@virtual
async def test_a_task_of_a_finished_run_writes_after_a_hand_over():
    nodes, children = await start_cluster(app := Service(), replay=False), []

    @app.singleton(every=1000)
    async def job(turn):
        children.append(asyncio.create_task(later(app)))

    assert set(await (await hand_over(nodes)).kv.items()) == {"late"}


@virtual
async def test_a_former_leaders_cleanup_and_child_task_have_no_effect():
    nodes, children = await start_cluster(app := Service(), replay=False), []

    @app.while_leading
    async def announce(node, term):
        await node.kv.set("leader", node.id)
        children.append(asyncio.create_task(later(node, f"child of {node.id}")))
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(1)
            await node.kv.delete("leader")

    leader = await hand_over(nodes)
    assert dict(await leader.kv.items()) == {"leader": leader.id, f"child of {leader.id}": 1}
    error = pickle.loads(pickle.dumps(children[0].exception()))
    assert isinstance(error, TermChangedError)
    assert isinstance(error, LockLostError)
    assert "unfenced()" in str(error)
    assert not error.may_still_happen


@virtual
async def test_a_background_task_does_not_depend_on_the_block_that_has_added_it():
    nodes = await start_cluster(app := Service(), size=1, replay=False)
    node = (await nodes.leader()).node
    with suppress(TimeoutError):
        async with asyncio.timeout(1), node.lock("a"):
            app.while_running(later)
            await asyncio.sleep(2)
    await asyncio.sleep(5)
    assert await node.kv.get("late") == 1


# -- protocol versions, and the client port


@pytest.mark.parametrize("through", ["node", "client"])
@virtual
async def test_below_protocol_version_4_only_the_holder_checks_and_an_upgrade_counts_at_once(through, monkeypatch):
    with monkeypatch.context() as older:
        older.setattr("pyraft.service.server.node.raise_level", lambda group, is_new: raise_level(group, is_new=False))
        older.setattr("rafttest.service.cluster.LEVELS", SimpleNamespace(newest=3))
        nodes, node = await single()
    caller = node if through == "node" else nodes.client()
    with suppress(LockLostError):
        async with caller.lock("a", ttl=1, interrupt=False) as lock:
            await take_away(nodes, lock)
            await caller.kv.set("unchecked", 1)
            await asyncio.sleep(2)
            await caller.kv.set("known to be lost", 1)
    assert node.level == 3
    with suppress(LockLostError):
        async with caller.lock("a") as lock:
            await caller.kv.set("held", 1)
            await node.upgrade()
            await take_away(nodes, lock)
            await caller.kv.set("checked", 1)
    assert set(await node.kv.items()) == {"unchecked", "held"}


@pytest.mark.parametrize("write", WRITES)
@virtual
async def test_below_protocol_version_4_a_write_in_a_lock_survives_the_death_of_its_node(write, monkeypatch):
    """The next node would refuse a fenced write, and the client could not tell whether the first had applied it."""
    monkeypatch.setattr(
        "pyraft.service.server.node.raise_level", lambda group, is_new: raise_level(group, is_new=False)
    )
    monkeypatch.setattr("rafttest.service.cluster.LEVELS", SimpleNamespace(newest=3))
    nodes = await start_cluster(Service(Shop), replay=False)
    leader, client = await nodes.leader(), nodes.client()
    await client.call(Shop.add, "milk")
    await client.kv.set("old", 1)
    before = await contents(client)
    async with client.lock("till", ttl=60):
        leader.pause()
        writing = asyncio.ensure_future(WRITES[write](client))
        await asyncio.sleep(0.1)
        leader.kill()
        await writing
    assert await contents(client) != before


@pytest.mark.parametrize("data", [ENVELOPE, ENVELOPE + b"\x92\x91\x92\xa1\xff\1\xc4\0", wrap([], wrap([], b""))])
@virtual
async def test_the_client_port_keeps_a_malformed_envelope_out_of_the_log(data):
    nodes, node = await single()
    client = nodes.client()
    await client.kv.set("a", 1)
    with pytest.raises(RequestRefusedError):
        await client._client().propose(data)
    assert await node.kv.get("a") == 1


def test_the_envelope_keeps_its_stored_format():
    assert wrap([("a", 7)], b"call") == b"\xfffenced\x92\x91\x92\xa1a\x07\xc4\x04call"
