"""A transaction's function writes to its own node or client only through `tx`."""

import asyncio

import pytest

from pyraft.service import KEEP, BlockingNode, Service, Settings, State, Table, command, connect, query
from rafttest.service import run, start_cluster


class Till(State):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1

    @query
    def read(self) -> int:
        return self.total


money = Table("money/", int)
WRITES = {
    "kv.set": lambda app: app.kv.set("money/ada", 2),
    "kv.delete": lambda app: app.kv.delete("money/ada"),
    "table.set": lambda app: app.table(money).set("ada", 2),
    "table.delete": lambda app: app.table(money).delete("ada"),
    "call": lambda app: app.call(Till.add),
}
each_write = pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
REFUSAL = "inside a transaction's function"


def on_a_node(test):
    async def main():
        service = Service(Till)
        nodes = await start_cluster(service, size=1, replay=False)
        await nodes[1].table(money).set("ada", 1)
        await test(nodes, service)
        return await nodes[1].kv.get("money/ada"), await nodes[1].call(Till.read)

    return run(main())


@each_write
@pytest.mark.parametrize("through", ["service", "node", "client"])
def test_a_write_beside_tx_is_refused_also_in_a_task_of_the_function(write, through):
    async def test(nodes, service):
        app = {"service": service, "node": nodes[1], "client": nodes.client()}[through]

        async def function(tx):
            with pytest.raises(RuntimeError, match=REFUSAL):
                await write(app)
            await asyncio.gather(write(app))

        with pytest.raises(RuntimeError, match=REFUSAL):
            await nodes[1].run(app.transact(function))

    assert on_a_node(test) == (1, 0)


@each_write
@pytest.mark.parametrize("way", ["another client", "a task, afterwards", "another task, meanwhile"])
def test_a_write_that_does_not_belong_to_the_function_is_made(write, way):
    async def test(nodes, _):
        app, may_write = nodes.client(), asyncio.Event()

        async def later():
            await may_write.wait()
            await write(app)

        tasks = [asyncio.create_task(later())] if way == "another task, meanwhile" else []

        async def function(tx):
            if way == "another client":
                await write(nodes.client())
            elif tasks:
                may_write.set()
                await tasks[0]
            else:
                tasks.append(asyncio.create_task(later()))

        await app.transact(function)
        may_write.set()
        await asyncio.gather(*tasks)

    assert on_a_node(test) != (1, 0)


def test_the_function_may_read_and_take_a_lock_beside_tx():
    async def test(nodes, _):
        app = nodes.client()

        async def function(tx):
            async with app.lock("rates"):
                found = await app.kv.get("money/ada"), await app.table(money).get("ada"), await app.call(Till.read)
            tx.set(money, "ada", sum(found))

        await app.transact(function)

    assert on_a_node(test) == (2, 0)


@pytest.mark.slow
def test_a_blocking_node_and_client_refuse_a_write_beside_tx_and_a_dropped_expiry(tmp_path):
    def spend(tx, **keywords):
        tx.set(money, "ada", tx.get(money, "ada") - 1, **keywords)

    service = Service(Till, settings=Settings(data_dir=tmp_path, listen="127.0.0.1:0", client_listen="127.0.0.1:0"))
    with BlockingNode(service) as node, connect(Till, addresses=[service.node.client_address]) as client:
        for app in (node, client):
            app.table(money).set("ada", 1, ttl=1000)
            for write in WRITES.values():
                with pytest.raises(RuntimeError, match=REFUSAL):
                    app.transact(lambda _, write, app: write(app), write, app)
            app.transact(spend, ttl=KEEP)
            with pytest.raises(ValueError, match="ttl=KEEP"):
                app.transact(spend)
            assert (app.kv.get("money/ada"), app.call(Till.read)) == (0, 0)
