"""Runs the advice on locks and fences through a holder that is paused or cut off.

A test takes the printed code where there is some. Where the advice is prose, a variant that ignores it shows the harm.
"""

import asyncio
import sqlite3
from contextlib import AsyncExitStack, closing, suppress
from itertools import permutations

import pytest
from code_blocks import code_of

from pyraft.processes import free_ports
from pyraft.service import AsyncClient, BlockingClient, BlockingNode, LockLostError, Service, Settings, Table, connect
from pyraft.service.state import mark_of
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("has_helper", "interrupt", "checks", "overlaps"),
    [
        pytest.param(False, True, False, False, id="same task"),
        pytest.param(True, True, False, True, id="helper task"),
        pytest.param(True, True, True, False, id="helper task, with checks"),
        pytest.param(False, False, False, True, id="no interruption"),
        pytest.param(False, False, True, False, id="no interruption, with checks"),
    ],
)
def test_holder_with_an_exit_stack_runs_beside_the_next_unless_it_is_interrupted_or_checks(
    has_helper, interrupt, checks, overlaps
):
    app, steps = Service(), []

    async def first():
        async with AsyncExitStack() as stack:
            entering = stack.enter_async_context(app.lock("import", interrupt=interrupt))
            lock = (await asyncio.gather(entering))[0] if has_helper else await entering
            for _ in range(30):
                if checks:
                    lock.check()
                steps.append("first")
                await asyncio.sleep(1)

    async def second():
        async with app.lock("import"):
            steps.append("second")

    async def main():
        nodes = await start_cluster(app, replay=False)
        leader, (follower, _) = await nodes.leader(), await nodes.followers()
        holding = asyncio.create_task(follower.run(first()))
        await nodes.until(lambda: steps)
        nodes.partition([follower])
        await leader.run(second())
        with pytest.raises(LockLostError):
            await holding

    run(main())
    assert (steps[-1] == "first") == overlaps


def test_threaded_counter_keeps_the_increments_that_others_make_while_it_is_paused(tmp_path, monkeypatch):
    """Clients take the place of the nodes. The pause comes after a read, as the write is about to be sent."""
    address, printed = f"127.0.0.1:{free_ports(1)[0]}", []
    settings = Settings(data_dir=tmp_path, listen="127.0.0.1:0", client_listen=address)

    def run_program(client):
        monkeypatch.setattr("pyraft.service.BlockingNode", lambda _: client)
        exec(code_of("docs/service/guide.md", "threaded.py"), {"print": printed.append})

    class Paused(AsyncClient):
        has_read = False

        async def call(self, method, /, *args, **kwargs):
            if mark_of(method).kind == "query":
                self.has_read = True
            elif self.has_read and not printed:
                run_program(connect(addresses=address))  # This blocks the event loop, and so all renewals.
            return await super().call(method, *args, **kwargs)

    with BlockingNode(Service(settings=settings)):
        run_program(BlockingClient(Paused(addresses=address)))
    assert printed == [10, 20]


@pytest.mark.parametrize(("drift", "overlaps"), [(0.1, False), (0.2, True)])
def test_lock_gets_a_second_holder_only_if_the_clocks_are_more_than_10_percent_off(drift, overlaps):
    """The worst case: the holder's clock is slow, and the leader's is fast. A long `ttl` hides the delay of expiry."""
    app, events = Service(), []

    async def first():
        async with app.lock("import", ttl=60):
            events.append("first begins")
            try:
                await asyncio.Event().wait()
            finally:
                events.append("first ends")

    async def second():
        async with app.lock("import"):
            events.append("second begins")

    async def main():
        nodes = await start_cluster(app, replay=False)
        for node in nodes:
            node.clock_rate = 1 + drift
            await node.restart()
        leader, (holder, _) = await nodes.leader(), await nodes.followers()
        holder.clock_rate = 1 - drift
        await holder.restart()
        holding = asyncio.create_task(holder.run(first()))
        await nodes.until(lambda: events)
        nodes.partition([holder])
        await leader.run(second())
        with pytest.raises(LockLostError):
            await holding

    run(main())
    assert events[1:] == (["second begins", "first ends"] if overlaps else ["first ends", "second begins"])


# -- fences


@pytest.fixture
def database():
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript("CREATE TABLE imports (id, rows, token); INSERT INTO imports VALUES (1, 0, 0)")
        yield connection


def fenced_statements():
    return code_of("docs/service/locks.md", "fence.sql").rstrip(";\n").split(";")


@pytest.mark.parametrize("order", sorted({*permutations(["old", "old", "new", "new"])}), ids=" ".join)
def test_fenced_update_counts_every_accepted_write_whenever_the_former_holder_wakes_up(order, database):
    read, write = fenced_statements()
    accepted = []

    def add(count, token):
        found = database.execute(read, {"id": 1, "token": token}).fetchall()
        yield
        if found and database.execute(write, {"id": 1, "token": token, "rows": found[0][0] + count}).rowcount:
            accepted.append(count)
        yield

    holders = {"old": add(100, token=1), "new": add(1, token=2)}
    for name in order:
        next(holders[name])
    assert 1 in accepted
    assert database.execute("SELECT rows FROM imports").fetchone() == (sum(accepted),)


def test_fenced_update_writes_nothing_for_a_holder_that_has_not_stored_its_token(database):
    assert database.execute(fenced_statements()[-1], {"id": 1, "token": 1, "rows": 5}).rowcount == 0


def test_write_to_a_key_through_a_table_is_rejected_once_a_paused_holder_has_lost_its_lock():
    """The key has not changed since the former holder read it, so `if_revision` would accept the write."""
    app, imported = Service(), Table("imported/", int)

    async def save_progress(tx, lock, rows):
        tx.fence(lock)
        tx.set(imported, "rows", rows)

    async def hold(held):
        with suppress(LockLostError):
            async with app.lock("import") as lock:
                held.set_result(lock)
                await asyncio.Event().wait()

    async def main():
        nodes = await start_cluster(app)
        first, second = await nodes.followers()
        await second.kv.set("imported/rows", 1)
        former, present = (asyncio.get_running_loop().create_future() for _ in range(2))
        holders = [asyncio.create_task(first.run(hold(former)))]
        await former
        first.pause()
        holders.append(asyncio.create_task(second.run(hold(present))))
        await present
        with pytest.raises(LockLostError):  # The former holder's request arrives late.
            await second.transact(save_progress, former.result(), 100)
        await second.transact(save_progress, present.result(), await second.kv.get("imported/rows") + 1)
        assert await second.kv.get("imported/rows") == 2
        first.resume()
        holders[1].cancel()
        await asyncio.wait(holders)

    run(main())
