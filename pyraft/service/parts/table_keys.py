"""Single reads, writes and watches of a table, for asyncio and for threads."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Generic, TypeVar, overload

from pyraft.service.callers import BlockingCaller, Caller
from pyraft.service.parts.attempt import Attempt, find
from pyraft.service.parts.blocking import BlockingWatch
from pyraft.service.parts.contention import Queues
from pyraft.service.parts.errors import ConflictError
from pyraft.service.parts.keys import Item, Items, Position, Watch, read_items
from pyraft.service.parts.origins import read_value
from pyraft.service.parts.table import Table, codec_of, whole_key
from pyraft.service.parts.transactions import run_without_effect, until_committed

D = TypeVar("D")
V = TypeVar("V")


class TableKeys(Generic[V]):
    """`Keys` for one table: keys lack its prefix, and values have its type. Reads raise StoredValueError."""

    def __init__(self, caller: Caller, queues: Callable[[], Queues], table: Table[V]) -> None:
        """Use `table` of a service or a client."""
        self._caller = caller
        self._queues = queues
        self._table = table
        self._decode = partial(read_value, codec_of(table))

    @overload
    async def get(self, key: str) -> V | None: ...
    @overload
    async def get(self, key: str, default: V) -> V: ...
    @overload
    async def get(self, key: str, default: D) -> V | D: ...
    async def get(self, key: str, default: object = None) -> Any:
        """Return the value of `key`, or `default` if it is absent."""
        item = await self.find(key)
        return default if item is None else item.value

    async def find(self, key: str) -> Item[V] | None:
        """Return the value of `key` with its revision; None if it is absent."""
        key = whole_key(self._table, key)
        (found,) = await find(self._queues().caller, key)
        return None if found is None else Item(self._decode(key, found[0]), found[1])

    async def items(self, prefix: str = "", *, after: str | None = None, limit: int | None = None) -> Items[V]:
        """As `Keys.items`."""
        table = self._table
        prefix, after = whole_key(table, prefix), None if after is None else whole_key(table, after)
        await self._queues().check_level()
        return await read_items(self._caller, prefix, after, limit, len(table.prefix), self._decode)

    async def set(self, key: str, value: V, *, ttl: float | None = None, if_revision: int | None = None) -> int:
        """As `Keys.set`. It is a transaction of one write, and raises as `Transaction.set` and `transact`."""

        async def write(attempt: Attempt) -> None:
            if if_revision is not None:
                await self._read(attempt, key, if_revision)
            attempt.set(self._table, key, value, ttl)

        return (await until_committed(self._queues(), write))[1].revision

    async def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """As `Keys.delete`. It is a transaction too."""

        async def delete(attempt: Attempt) -> bool:
            if is_there := await self._read(attempt, key, if_revision):
                attempt.delete(self._table, key)
            return is_there

        return (await until_committed(self._queues(), delete))[0]

    async def _read(self, attempt: Attempt, key: str, expected: int | None) -> bool:
        """Return True if the key is there. Raises ConflictError."""
        if expected is not None and type(expected) is not int:
            raise TypeError(f"expected if_revision as int, got {type(expected).__name__}")
        await attempt.get(self._caller, key := whole_key(self._table, key), len(self._table.prefix))
        revision = attempt.revision_of(key)
        if expected is not None and revision != expected:
            raise ConflictError(key, expected, revision)
        return revision > 0

    def watch(self, prefix: str = "", *, after: int | None = None) -> Watch[V | None]:
        """As `Keys.watch`. After a StoredValueError it goes on with the next change, if it is iterated again."""
        return Watch(self._caller, _position(self._table, self._queues, prefix, after))


class BlockingTableKeys(Generic[V]):
    """`TableKeys` whose methods block."""

    def __init__(self, client: BlockingCaller, queues: Queues, table: Table[V]) -> None:
        """Use `table` of a blocking client."""
        self._run = client.run
        self._read: Callable[..., Any] = partial(run_without_effect, client)
        self._queues = queues
        self._table = table
        self._keys = TableKeys(queues.caller, lambda: queues, table)

    @overload
    def get(self, key: str) -> V | None: ...
    @overload
    def get(self, key: str, default: V) -> V: ...
    @overload
    def get(self, key: str, default: D) -> V | D: ...
    def get(self, key: str, default: object = None) -> Any:
        """As `TableKeys.get`."""
        return self._read(lambda _: self._keys.get(key, default))

    def find(self, key: str) -> Item[V] | None:
        """As `TableKeys.find`."""
        item: Item[V] | None = self._read(lambda _: self._keys.find(key))
        return item

    def items(self, prefix: str = "", *, after: str | None = None, limit: int | None = None) -> Items[V]:
        """As `TableKeys.items`."""
        items: Items[V] = self._read(lambda _: self._keys.items(prefix, after=after, limit=limit))
        return items

    def set(self, key: str, value: V, *, ttl: float | None = None, if_revision: int | None = None) -> int:
        """As `TableKeys.set`."""
        return self._run(lambda _: self._keys.set(key, value, ttl=ttl, if_revision=if_revision))

    def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """As `TableKeys.delete`."""
        return self._run(lambda _: self._keys.delete(key, if_revision=if_revision))

    def watch(
        self, prefix: str = "", *, after: int | None = None, timeout: float | None = None
    ) -> BlockingWatch[V | None]:
        """As `TableKeys.watch`, for `for`. `timeout`: as in the blocking client's `kv.watch`."""
        return BlockingWatch(self._run, _position(self._table, lambda: self._queues, prefix, after), timeout)


def _position(table: Table[Any], queues: Callable[[], Queues], prefix: str, after: int | None) -> Position:
    decode = partial(read_value, codec_of(table))
    return Position(whole_key(table, prefix), after, len(table.prefix), decode, lambda: queues().check_level())
