"""Taking turns at hot keys. It decides only who tries next: a transaction is right without it.

After a conflict a transaction queues within its process; after several it takes the lock `tx:KEY`, and from then on
other writers of the key do. It waits for names only in their order, and all over again if it needs one more, so there
is no deadlock. Tasks of their own hold the places: the loss of a lock interrupts no function and no commit.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from typing import Final

from pyraft.host import HostError, NotServedError
from pyraft.service.parts.attempt import Attempt, Rerun, find
from pyraft.service.parts.commits import HOT
from pyraft.service.parts.errors import ContentionError, LocksFullError
from pyraft.service.parts.keyed_lock import KeyedLock
from pyraft.service.parts.locks import Locks

LOCK_TTL: Final = 2.0
"""For so long a dead process keeps others from a hot key."""
CONFLICTS_BEFORE_LOCK: Final = 3
_MOST_NAMES: Final = 4
"""With more hot keys, a transaction queues at their tables."""
_MOST_TABLES: Final = 32


class Queues:
    """What the transactions of one node or client share."""

    def __init__(self, locks: Locks) -> None:
        self.locks = locks
        self.caller = locks.caller
        self._queues = KeyedLock()
        self._has_level = False

    async def check_level(self) -> None:
        """Raise VersionError unless the service has tables."""
        if not self._has_level:
            await find(self.caller)
            self._has_level = True

    def __bool__(self) -> bool:
        return bool(self._queues)

    def has_queue(self, name: str) -> bool:
        """Return True if a transaction of this loop has its turn at `name`."""
        return bool(self._queues.users(name))

    def turn(self, name: str) -> AbstractAsyncContextManager[None]:
        """Have the turn at a name for a block, after those who came earlier."""
        return self._queues.hold(name, user=object())


class _Places:
    """A task that enters blocks one after the other, and stays in them until it is cancelled or the time is over."""

    def __init__(self, blocks: Iterable[AbstractAsyncContextManager[object]], end: float) -> None:
        self.entered: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        """Done with what has kept it from entering, if anything."""
        self.task = asyncio.create_task(self._hold(blocks, end))
        self.task.add_done_callback(lambda _: self._report(None))

    async def _hold(self, blocks: Iterable[AbstractAsyncContextManager[object]], end: float) -> None:
        try:
            async with asyncio.timeout_at(end), AsyncExitStack() as stack:
                for block in blocks:
                    await stack.enter_async_context(block)
                self._report(None)
                await asyncio.Event().wait()
        except Exception as error:
            self._report(error)

    def _report(self, error: Exception | None) -> None:
        if not self.entered.done():
            self.entered.set_result(error)


class Turns:
    """The places of one transaction, over all its attempts."""

    def __init__(self, queues: Queues) -> None:
        self._queues = queues
        self._names: dict[str, str] = {}
        """The hot keys and prefixes, each with the prefix of its table."""
        self._conflicts = 0
        self._end = 0.0
        self._wants_locks = False
        self._queued: _Places | None = None
        self._locked: _Places | None = None

    async def commit(self, attempt: Attempt) -> None:
        """Commit, or leave the conflict in `attempt`."""
        queues, names = self._queues, list(self._names)
        locked = names if self._locked else []
        try:  # noqa: SIM105 - `suppress` costs each transaction a few percent
            await attempt.commit(queues.caller, names, locked, queues.has_queue if queues else None)
        except Rerun:
            pass

    async def wait(self, attempt: Attempt) -> None:
        """After a conflict: return when it is time for the next attempt. Raises ContentionError, and as `call`."""
        assert attempt.conflict is not None
        (name, table), queues = attempt.conflict, self._queues
        at, seconds = asyncio.get_running_loop().time(), queues.caller.call_seconds
        self._end = self._end or at + seconds
        if at >= self._end:
            raise ContentionError(name, seconds)
        self._conflicts += 1
        self._wants_locks |= attempt.is_hot or self._conflicts >= CONFLICTS_BEFORE_LOCK
        if name not in self._names and (table not in self._names or attempt.is_hot):
            await self.leave()
            self._add(name, table)
        try:
            if self._queued is None:
                self._queued = _Places(map(queues.turn, sorted(self._names)), self._end)
                await self._enter(self._queued)
            if self._wants_locks and (self._locked is None or self._locked.task.done()):
                self._locked = _Places(map(self._lock, sorted(self._names)), self._end)
                with suppress(LocksFullError):  # it goes on without
                    await self._enter(self._locked)
        except TimeoutError:
            raise ContentionError(name, seconds) from None
        except NotServedError as error:  # that was no commit
            raise NotServedError(error.reason, may_still_happen=False) from None

    def _add(self, name: str, table: str) -> None:
        self._names[name] = table
        if len(self._names) > _MOST_NAMES:
            self._names = {one: one for one in list(dict.fromkeys(self._names.values()))[-_MOST_TABLES:]}

    def _lock(self, name: str) -> AbstractAsyncContextManager[object]:
        return self._queues.locks.hold(HOT + name, LOCK_TTL, None)

    @staticmethod
    async def _enter(places: _Places) -> None:
        if isinstance(error := await places.entered, TimeoutError | HostError | LocksFullError):
            raise error

    @property
    def has_places(self) -> bool:
        """False if `leave` has nothing to do."""
        return self._queued is not None

    async def leave(self) -> None:
        """Give up the places; the locks first, or the next in this process would find them taken."""
        queued, locked, self._queued, self._locked = self._queued, self._locked, None, None
        if queued is None:
            return
        try:
            if locked is not None:
                locked.task.cancel()
                await asyncio.wait([locked.task])
        finally:
            queued.task.cancel()
        await asyncio.wait([queued.task])
