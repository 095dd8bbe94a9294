"""A service on one node in this process: tables, transactions, commands, locks, jobs and watches."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Final

from benchmarks.wide.hosts import LONE_PROPOSAL
from benchmarks.wide.use import Stopwatch, Use, expect, new_folder
from pyraft.processes import LOOPBACK, free_ports
from pyraft.service import Service, Settings, State, Table, Transaction, command, connect, query

Work = Callable[[Service, int], Awaitable[int]]
"""Uses a service at a size, and returns its number of items."""

_CALLS: Final = 50
_PAGE: Final = 1000


@dataclass
class Book:
    """A record."""

    title: str
    copies: int
    authors: list[str]


class Loans(State):
    """A replicated class."""

    count: int = 0

    @command
    def lend(self, copies: int) -> int:
        """Count a loan."""
        self.count += copies
        return self.count

    @query
    def lent(self) -> int:
        """Return the count."""
        return self.count


_BOOKS: Final = Table("books/", Book)
_BOOK: Final = Book("Consensus", 2, ["Ongaro"])


def _key(number: int) -> str:
    return f"{number:06}"


async def _store(tx: Transaction, numbers: range, record: dict[str, object]) -> None:
    for number in numbers:
        tx.set(Table("books/", dict), _key(number), record)


async def _measure(work: Work, record: dict[str, object] | None, size: int) -> float:
    """Time `work` on a new service. With a `record`, the table has `size` of them first."""
    settings = Settings(
        listen=f"{LOOPBACK}:0", client_listen=f"{LOOPBACK}:{free_ports(1)[0]}", data_dir=new_folder() / "data"
    )
    async with (app := Service(Loans, settings=settings)):
        await app.call(Loans.lend, 1)
        for first in range(0, size, _PAGE):
            if record:
                await app.transact(_store, range(first, min(size, first + _PAGE)), record)
        watch = Stopwatch()
        return watch.per(await work(app, size))


async def _in_turn(call: Callable[[Service, str], Awaitable[object]], app: Service, size: int) -> int:
    for number in range(_CALLS):
        await call(app, _key(number * size // _CALLS))
    return _CALLS


async def _at_once(call: Callable[[Service, str], Awaitable[object]], app: Service, size: int) -> int:
    await asyncio.gather(*(call(app, _key(number)) for number in range(size)))
    return size


async def _transaction(body: Callable[[Transaction, str], Awaitable[None]], app: Service, size: int) -> int:
    async def whole(tx: Transaction) -> None:
        for number in range(size):
            await body(tx, _key(number))

    await app.transact(whole)
    return size


async def _set(tx: Transaction, key: str) -> None:
    tx.set(_BOOKS, key, _BOOK)


async def _get(tx: Transaction, key: str) -> None:
    expect(await tx.get(_BOOKS, key), _BOOK)


async def _change(tx: Transaction, key: str) -> None:
    book = await tx.get(_BOOKS, key) or _BOOK
    tx.set(_BOOKS, key, replace(book, copies=book.copies + 1))


async def _list_and_set(tx: Transaction, key: str) -> None:
    tx.set(Table("counts/", int), key, len(await tx.items(_BOOKS, key)))


async def _scan(app: Service, size: int) -> int:
    expect(len(await app.table(_BOOKS).items()), size)
    return size


async def _snapshot(app: Service, size: int) -> int:
    await app.node.group.snapshot()
    return size


async def _lock(app: Service, name: str) -> None:
    async with app.lock(name):
        pass


async def _job(app: Service, name: str) -> None:
    async with app.turn(name, every=600):
        pass


async def _watches(prefix: str, app: Service, size: int) -> int:
    async def follow() -> None:
        async for change in app.kv.watch(prefix, after=revision):
            if change.value == _CALLS:
                return

    revision = await app.kv.set("seen", 0)
    followers = asyncio.gather(*(follow() for _ in range(size)))
    for number in range(_CALLS):
        await app.kv.set("seen", number + 1)
    await app.kv.set(prefix, _CALLS)
    await followers
    return _CALLS * size if prefix == "seen" else _CALLS


async def _expiry(app: Service, size: int) -> int:
    await asyncio.gather(*(app.kv.set(f"brief/{number}", number, ttl=0.3) for number in range(size)))
    while await app.kv.items("brief/", limit=1):
        await asyncio.sleep(0.2)
    return size


async def _blocking_client(app: Service, size: int) -> int:
    def read() -> None:
        assert app.settings is not None
        with connect(addresses=app.settings.client_listen) as client:
            for number in range(size):
                expect(client.table(_BOOKS).get(_key(number)), _BOOK)

    await asyncio.to_thread(read)
    return size


def uses() -> Iterator[Use]:
    """Yield the uses of a filled table, and then those of an empty service."""
    book = asdict(_BOOK)
    loads: list[tuple[str, str, int, Work, dict[str, object] | None]] = [
        ("set in a table", "call", 2000, partial(_in_turn, lambda app, key: app.table(_BOOKS).set(key, _BOOK)), book),
        ("get in a table", "call", 2000, partial(_in_turn, lambda app, key: app.table(_BOOKS).get(key)), book),
        ("a prefix of a table", "call", 2000, partial(_in_turn, lambda app, key: app.table(_BOOKS).items(key)), book),
        ("a whole table", "record", 900, _scan, book),
        ("a whole table with an unknown field", "record", 900, _scan, book | {"isbn": ""}),
        ("a snapshot", "record", 2000, _snapshot, book),
        ("a blocking client's get", "call", 50, _blocking_client, book),
        ("a transaction that reads", "record", 80, partial(_transaction, _get), book),
        ("a transaction that changes", "record", 80, partial(_transaction, _change), book),
        ("a transaction that lists", "range", 40, partial(_transaction, _list_and_set), book),
        ("a transaction that writes", "record", 80, partial(_transaction, _set), None),
        ("transactions on own keys", "call", 80, partial(_at_once, lambda app, key: app.transact(_change, key)), None),
        ("transactions on one key", "call", 8, partial(_at_once, lambda app, _: app.transact(_change, "one")), None),
        ("commands", "call", 200, partial(_at_once, lambda app, _: app.call(Loans.lend, 1)), None),
        ("queries", "call", 200, partial(_at_once, lambda app, _: app.call(Loans.lent)), None),
        ("locks of own names", "lock", 80, partial(_at_once, _lock), None),
        ("waiters for one lock", "lock", 20, partial(_at_once, lambda app, _: _lock(app, "one")), None),
        ("jobs", "job", 80, partial(_at_once, _job), None),
        ("a set that watches show", "watch", 20, partial(_watches, "seen"), None),
        ("a set that no watch shows", "call", 20, partial(_watches, "unseen"), None),
        ("keys that expire", "key", 300, _expiry, None),
    ]
    for name, item, size, work, record in loads:
        yield Use(f"service: {name}", item, size, partial(_run, work, record), LONE_PROPOSAL)


def _run(work: Work, record: dict[str, object] | None, size: int) -> float:
    return asyncio.run(_measure(work, record, size))
