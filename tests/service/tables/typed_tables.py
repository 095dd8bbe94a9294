"""What a type checker makes of tables. It is checked and not run; each `ignore` marks a mistake that must be found."""

import asyncio
from dataclasses import dataclass
from typing import Any, assert_type

from pyraft.service import BlockingClient, BlockingTransaction, Change, Item, Items, Service, Table, Transaction


@dataclass
class Order:
    item: str


orders, tags, stock = Table("orders/", Order), Table("tags/", set[str]), Table("stock/", int)
either: Table[Order | str] = Table("either/", Order | str)


async def buy(tx: Transaction, id: str, *, count: int = 1) -> Order:
    assert_type(await tx.get(orders, id), Order | None)
    assert_type(await tx.get(stock, id, 0), int)
    assert_type(await tx.get(stock, id, None), int | None)
    assert_type(await tx.get(tags, id, set()), set[str])
    assert_type(await tx.get(either, id), Order | str | None)
    assert_type(await tx.items(orders), Items[Order])
    tx.set(either, id, "text")
    tx.set(stock, id, "text")  # type: ignore[misc]
    return Order(id)


def count(tx: BlockingTransaction, id: str) -> int:
    assert_type(tx.items(tags)[id], set[str])
    return tx.get(stock, id, 0)


async def use(app: Service, client: BlockingClient) -> None:
    assert_type(await app.transact(buy, "a", count=2), Order)
    assert_type(client.transact(count, "a"), int)
    assert_type(await app.table(orders).find("a"), Item[Order] | None)
    assert_type(client.table(stock).get("a", 0), int)
    async for change in app.table(orders).watch():
        assert_type(change, Change[Order | None])
    for batch in client.table(stock).watch().batches():
        assert_type(batch[0].value, int | None)
    untyped: Items = await app.kv.items()
    assert_type(untyped["a"], Any)
    await app.transact(buy, 1)  # type: ignore[arg-type]
    await app.transact(count, "a")  # type: ignore[arg-type]
    await app.table(orders).set("a", 1)  # type: ignore[arg-type]


async def reads_in_a_list(tx: Transaction, table: Table[int]) -> None:
    print([await tx.get(table, key) for key in "ab"], await asyncio.gather(tx.get(table, "a"), tx.get(table, "b")))
