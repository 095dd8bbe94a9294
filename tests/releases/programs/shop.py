"""A service with records, keys, a lock and jobs, and its clients. Runs from 0.3 on.

shop.py node VARIABLE=VALUE...    a node
shop.py load ADDRESSES NAME redirect|forward
                                  writes until its standard input ends, a line for each round; then checks it all
shop.py fill ADDRESSES NAME       writes a little of everything, and dies with a lock
shop.py show ADDRESSES            prints all that a client can see, as JSON
"""

import asyncio
import os
import sys
import threading
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from uuid import UUID

import msgspec

import pyraft.service as service_package
from pyraft.__main__ import main as pyraft
from pyraft.host import GroupOptions
from pyraft.service import AsyncClient, LockTimeoutError, Service, Settings, State, command, query

try:  # an internal module, so its path is no promise
    from pyraft.host.replica.machine import digests
except ImportError:
    from pyraft.host.replica import digests


class Kind(Enum):
    TEA = "tea"
    MILK = "milk"


class Line(msgspec.Struct):
    kind: Kind
    price: Decimal


@dataclass
class Order:
    id: UUID
    at: datetime
    lines: list[Line] = field(default_factory=list)
    place: tuple[float, float] | None = None


class Shop(State):
    orders: dict[str, list[Order]] = {}  # noqa: RUF012
    tokens: list[int] = []  # noqa: RUF012
    turns: list[int] = []  # noqa: RUF012

    @command
    def order(self, name: str, order: Order) -> int:
        self.orders.setdefault(name, []).append(order)
        return len(self.orders[name])

    @command
    def note_token(self, token: int) -> bool:
        self.tokens.append(token)
        return all(token > other for other in self.tokens[-2:-1])

    @command
    def note_turn(self, number: int) -> None:
        self.turns.append(number)

    @query
    def orders_of(self, name: str) -> list[Order]:
        return self.orders.get(name, [])

    @query
    def all_turns(self) -> list[int]:
        return self.turns


def order(number):
    lines = [Line(kind, Decimal(number) / 100) for kind in Kind]
    return Order(
        UUID(int=number), datetime.fromtimestamp(number, UTC), lines, (number / 3, 0.0) if number % 2 else None
    )


def make_service(variables):
    assert digests.EVERY > 32
    digests.EVERY = 32  # members compare their states more often; no option asks for that
    options = GroupOptions(snapshot_entries=int(variables.pop("SNAPSHOT")), catch_up_entries=20)
    service = Service(Shop, settings=Settings.from_env({f"PYRAFT_{k}": v for k, v in variables.items()}, group=options))

    @service.singleton(every=0.3, ttl=5)  # A commit that takes half of the ttl can cost the job its lock.
    async def often(turn):
        await service.call(Shop.note_turn, turn.number)

    @service.singleton(every=3600)
    async def hourly(turn):
        await service.kv.set("hourly", turn.number)

    return service


async def until(condition):
    async with asyncio.timeout(60):
        while not await condition():
            await asyncio.sleep(0.05)


async def write(client, name, number):
    assert await client.call(Shop.order, name, order(number)) == number
    await client.kv.set(f"kept/{name}/{number:06}", {"number": number, "bytes": b"\xff"}, if_revision=0)
    await client.kv.set(f"brief/{name}/{number}", number, ttl=0.5)
    async with client.lock("till", ttl=60) as lock:
        assert await client.call(Shop.note_token, lock.token)


async def settle(client, name):
    """Wait until the keys with a short ttl are gone, and the job has had another turn."""
    turns = await client.call(Shop.all_turns)
    assert len(turns) == len(set(turns))

    async def is_settled():
        return not await client.kv.items(f"brief/{name}/") and await client.call(Shop.all_turns) != turns

    await until(is_settled)


async def sell(tx, name, number):
    """Count in a table that all clients write, and read the last order, whoever wrote it."""
    orders, counts = service_package.Table("orders/", Order), service_package.Table("counts/", int)
    total = await tx.get(counts, "total", 0)
    assert await tx.get(orders, str(total)) == (order(total) if total else None)
    counted = await tx.items(counts, "of-")
    assert (sum(counted.values()), counted.get(f"of-{name}", 0)) == (total, number - 1)
    tx.set(counts, "total", total + 1)
    tx.set(counts, f"of-{name}", number)
    tx.set(orders, str(total + 1), order(total + 1))


async def load(client, name, _route):
    # After an exception, Python would wait for any other kind of thread, and abort if this one had locked sys.stdin.
    until_end, count = threading.Thread(target=os.read, args=(0, 1), daemon=True), 0
    until_end.start()
    watch = client.kv.watch(f"kept/{name}/", after=(await client.kv.items("kept/")).revision)
    while until_end.is_alive():
        count += 1
        await write(client, name, count)
        assert (await anext(watch)).value["number"] == count
        await client.transact(sell, name, count)
        print("round", count, flush=True)
        await asyncio.sleep(0.1)  # the tests count rounds, so more of them would only keep the processors busy
    numbers = list(range(1, count + 1))
    assert await client.call(Shop.orders_of, name) == list(map(order, numbers))
    assert [value["number"] for value in (await client.kv.items(f"kept/{name}/")).values()] == numbers
    await settle(client, name)


async def fill(client, name):
    for number in range(1, 4):
        await write(client, name, number)
    await client.kv.set(f"kept/{name}/long", "an hour", ttl=3600)
    await client.kv.delete(f"kept/{name}/000002")
    await settle(client, name)
    await until(lambda: client.kv.get("hourly"))
    await client.kv.set(f"brief/{name}/last", 0, ttl=3)
    async with client.lock(name, ttl=3600):
        os._exit(0)


async def show(client):
    seen = {"hourly": await client.kv.get("hourly"), "held": []}
    for name in ("early", "late"):
        await settle(client, name)
        seen[name] = await client.call(Shop.orders_of, name)
        try:
            async with client.lock(name, ttl=60, timeout=0):
                pass
        except LockTimeoutError:
            seen["held"].append(name)
    items = {key: await client.kv.find(key) for key in await client.kv.items("kept/")}
    seen["keys"] = {key: (item.value, item.revision) for key, item in items.items()}
    async with client.lock("till", ttl=60) as lock:
        assert await client.call(Shop.note_token, lock.token)
    print(msgspec.json.encode(seen).decode())


async def run_client(work, addresses, *more):
    options = {"forward": True} if "forward" in more else {}
    async with AsyncClient(Shop, addresses, seconds=60, **options) as client:
        await work(client, *more)


if sys.argv[1] == "node":
    app = make_service(dict(one.split("=", 1) for one in sys.argv[2:]))
    sys.exit(pyraft(["serve", "__main__:app"]))
asyncio.run(run_client({"load": load, "fill": fill, "show": show}[sys.argv[1]], *sys.argv[2:]))
