"""Keys: shared values with compare-and-set, expiry and watches."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

import msgspec

from pyraft.blocks import Event, HistoryLostError
from pyraft.host import VersionError
from pyraft.service.callers import Caller
from pyraft.service.errors import ResultError
from pyraft.service.parts.key_queries import is_cut
from pyraft.service.parts.state import PartsState
from pyraft.service.parts.timing import milliseconds
from pyraft.service.parts.waiting import wait_for
from pyraft.service.value_types import check_depth
from pyraft.service.wrong_statement import NeedsAsyncFor

if TYPE_CHECKING:  # a bare `Item` stays valid; Python itself takes a default only from 3.13 on
    V = TypeVar("V", default=Any)
else:
    V = TypeVar("V")

Decode = Callable[[str, bytes], Any]
"""Takes a whole key and its stored value."""

_DECODED_AT_ONCE: Final = 2000


class TooManyItemsError(ResultError):
    """The keys and values that `items` was asked for are more than a client gets at once. Read them in pages."""


@dataclass(frozen=True, slots=True)
class Item(Generic[V]):
    """A value, and the revision at which it was written."""

    value: V
    revision: int


class Items(dict[str, V]):
    """Values by key, in the order of the keys, all as of one `revision`."""

    revision: int
    more: bool = False
    """True for a page that is not the last."""
    last: str | None = None
    """The last key that was read: the `after` of the next page."""


@dataclass(frozen=True, slots=True)
class Change(Generic[V]):
    """A key was written, or it was deleted or has expired; then `value` is None. Each has a revision of its own."""

    key: str
    value: V
    revision: int
    is_deleted: bool = False


class Keys:
    """The keys of a service. Keys are text. A value is anything that MessagePack has: None, bool, int, float, str,
    bytes, and lists and dicts of these. Reads are linearizable. Each method raises as `call`.
    """

    def __init__(self, caller: Caller) -> None:
        """Use the attribute `kv` of a service or a client."""
        self._caller = caller

    async def get(self, key: str, default: Any = None) -> Any:
        """Return the value of `key`, or `default` if it is absent."""
        item = await self.find(key)
        return default if item is None else item.value

    async def find(self, key: str) -> Item | None:
        """Return the value of `key` with its revision; None if it is absent."""
        found = await self._caller.call(PartsState.find, key)
        return None if found is None else Item(msgspec.msgpack.decode(found[0]), found[1])

    async def items(self, prefix: str = "", *, after: str | None = None, limit: int | None = None) -> Items:
        """Return all keys that begin with `prefix`, and their values. A client raises TooManyItemsError beyond 16 MiB.

        With `after` or `limit`, return a page: at most `limit` keys that follow the key `after`, and about 1 MiB at
        most. Its `more` tells whether others follow.
        """
        return await read_items(self._caller, prefix, after, limit, 0, _decode)

    async def set(self, key: str, value: Any, *, ttl: float | None = None, if_revision: int | None = None) -> int:
        """Write a value; return its revision.

        `ttl`: delete the key after so many seconds, never sooner; without it the key stays, also if it had one before.
        `if_revision`: raise ConflictError unless the key has this revision; 0: unless it is absent.
        Raises KeysFullError; TypeError for a value that cannot be stored.
        """
        length = 0 if ttl is None else milliseconds("ttl", ttl)
        return await self._caller.call(PartsState.put, key, _encode(value), length, if_revision)

    async def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """Delete a key; return False if it was absent. `if_revision`: as in `set`."""
        return await self._caller.call(PartsState.delete, key, if_revision)

    def watch(self, prefix: str = "", *, after: int | None = None) -> Watch:
        """Return the changes of keys that begin with `prefix`, for `async for`: all of them, in order.

        `after`: begin after this revision, for example that of `items`; None: when the iteration begins.
        """
        return Watch(self._caller, Position(prefix, after))


async def read_items(
    caller: Caller, prefix: str, after: str | None, limit: int | None, cut: int, decode: Decode
) -> Items:
    """See `Keys.items`. `cut`: how many characters of each key are left out."""
    if after is None and limit is None:
        (revision, pairs), more = await caller.call(PartsState.scan, prefix), False
    else:
        revision, pairs, more = await _page(caller, prefix, after, limit)
    items = Items()
    for begin in range(0, len(pairs), _DECODED_AT_ONCE):
        if begin:
            await asyncio.sleep(0)
        for name, value in pairs[begin : begin + _DECODED_AT_ONCE]:
            key = name.decode()
            items[key[cut:]] = decode(key, value)
    items.revision, items.more, items.last = revision, more, next(reversed(items), after and after[cut:])
    return items


async def _page(
    caller: Caller, prefix: str, after: str | None, limit: int | None
) -> tuple[int, list[tuple[bytes, bytes]], bool]:
    if isinstance(limit, int) and limit < 1:
        raise ValueError(f"expected a limit of at least 1, got {limit}")
    try:
        return await caller.call(PartsState.page, prefix, after, limit)
    except VersionError:  # the leader's release has no pages
        revision, pairs = await caller.call(PartsState.scan, prefix)
    if after is not None:
        pairs = [pair for pair in pairs if pair[0] > after.encode()]
    return revision, pairs[:limit], limit is not None and len(pairs) > limit


def _decode(key: str, data: bytes) -> Any:
    return msgspec.msgpack.decode(data)


class Watch(NeedsAsyncFor, Generic[V]):
    """An endless iterator of changes. It needs no closing, and can be used further after a NotServedError.

    Raises HistoryLostError if the next change is not kept any more, or the service was restored from a backup.

    Beside the replicated history, each node keeps the changes below each prefix that was watched there in the last 30
    seconds: 32 MiB together, and the prefixes with the most lose their older changes first. It also keeps 8 MiB of the
    keys that the history has forgotten (about 50,000, or those of 500 MiB of large values), so a watch from another
    node goes on if it has missed nothing.

    A write wakes only the watches of its key, as soon as the node has applied it. For a client, the leader holds a read
    on the client's connection until there is a change, five seconds at a time. A client polls, at most a quarter of a
    second apart, only beyond 32,768 watches or if the leader's release holds no reads.
    """

    def __init__(self, caller: Caller, position: Position) -> None:
        """Use `Keys.watch`."""
        self._caller = caller
        self._position = position

    def __aiter__(self) -> Watch[V]:
        return self

    async def __anext__(self) -> Change[V]:
        return await self._position.next(self._caller)

    def batches(self) -> AsyncIterator[list[Change[V]]]:
        """Return the same changes in lists that never end within a transaction; one may have several transactions."""
        return _Batches(self._caller, self._position)


class _Batches(NeedsAsyncFor):
    """No generator, so that it can be used further after an error."""

    def __init__(self, caller: Caller, position: Position) -> None:
        self._caller = caller
        self._position = position

    def __aiter__(self) -> _Batches:
        return self

    async def __anext__(self) -> list[Change]:
        return await self._position.next_batch(self._caller)


class Position:
    """How far a watch has come. It belongs to no node or connection."""

    def __init__(
        self,
        prefix: str,
        after: int | None,
        cut: int = 0,
        decode: Decode = _decode,
        check: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """`cut`, `decode`: as in `read_items`. `check` is awaited before it begins."""
        self._cut = cut
        self._decode = decode
        self._check = check
        self._prefix = prefix
        self._after = 1 if after == 0 else after  # the first change has revision 2
        """The revision up to which changes were fetched."""
        self._has_begun = False
        self._is_cut = False
        """True if the last answer may have ended within a transaction."""
        self._events: deque[Event] = deque()
        self._changes: deque[Change] = deque()
        """Those of a batch that is not complete. They come before the events."""

    async def next(self, caller: Caller) -> Change:
        """Return the next change. If the call fails or is cancelled, none is lost."""
        while not (self._changes or self._events):
            await self._fetch(caller)
        return self._changes.popleft() if self._changes else self._take()

    async def next_batch(self, caller: Caller) -> list[Change]:
        """As `next`, for all changes up to a moment between two commands."""
        while True:
            while self._events:
                self._changes.append(self._take())
            if self._changes and not self._is_cut:
                batch, self._changes = list(self._changes), deque()
                return batch
            await self._fetch(caller, waits=not self._is_cut)

    def _take(self) -> Change:
        revision, name, data = self._events.popleft()
        key = name.decode()
        return Change(key[self._cut :], None if data is None else self._decode(key, data), revision, data is None)

    async def _fetch(self, caller: Caller, *, waits: bool = True) -> None:
        prefix = self._prefix
        if self._check is not None and not self._has_begun:
            await self._check()
        if self._after is None:
            self._after = await caller.call(PartsState.revision)
        after = self._after
        found: tuple[int, list[Event]] | None = None
        if self._has_begun and waits:
            with suppress(HistoryLostError):  # this node may only be behind: a linearizable read decides
                found = await _wait_for_changes(caller, prefix, after)
        if found is None:
            found = await caller.call(PartsState.changes, prefix, after)
        reached, events = found
        self._events += events
        self._after, self._has_begun, self._is_cut = reached, True, is_cut(events)


async def _wait_for_changes(caller: Caller, prefix: str, after: int) -> tuple[int, list[Event]]:
    return await wait_for(caller, lambda found: found[0] > after, PartsState.changes, prefix, after)


def _encode(value: Any) -> bytes:
    """Return a value as bytes that every reader can decode. Raises TypeError."""
    try:
        data = msgspec.msgpack.encode(value)
        msgspec.msgpack.decode(data)
        check_depth(data)
    except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
        raise TypeError(f"expected a value that MessagePack can hold, got {type(value).__name__}: {error}") from None
    return data
