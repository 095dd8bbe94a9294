"""Makes transactions that keep conflicting take turns. Correctness does not depend on this module.

A transaction locks only what it has read. After a conflict it queues within its process; after several, or after
a slow run, it also takes locks, for one run. A writer that a lock holds up waits for its end, and sends the same commit
again (`hot_locks`).

There is no deadlock: a transaction takes its places in the process before any lock, and waits only for names that sort
before all of its locks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import AsyncExitStack, suppress
from typing import Final, TypeVar

from pyraft.host import NotServedError
from pyraft.service.locks.keyed_lock import KeyedLock
from pyraft.service.locks.lock import Locks
from pyraft.service.store.errors import ContentionError, LocksFullError
from pyraft.service.tables.attempt import Attempt, HotName, Rerun, find
from pyraft.service.tables.hot_lock_task import LockHolder
from pyraft.service.tables.hot_locks import HotLocks

T = TypeVar("T")

CONFLICTS_BEFORE_LOCK: Final = 3
SLOW_RUN_SECONDS: Final = 0.1
"""A transaction that has lost so long a run takes its locks at once."""
_MOST_WAITS: Final = 3
"""A commit that locks hold up more often has met them in turns, and takes them itself."""
_MOST_KEYS: Final = 4
"""With more hot keys, a transaction queues at their tables."""
_MOST_NAMES: Final = 32


class Queues:
    """What the transactions of one node or client share."""

    def __init__(self, locks: Locks) -> None:
        self.caller = locks.caller
        self.locks = HotLocks(locks)
        self.in_process = KeyedLock()
        self._has_level = False

    async def check_level(self) -> None:
        """Raise VersionError unless the service has tables."""
        if not self._has_level:
            await find(self.caller)
            self._has_level = True

    def __bool__(self) -> bool:
        return bool(self.in_process)


class HotKeyWait:
    """How one transaction waits for others, over all its runs."""

    # Most transactions never change these.
    _deadline = 0.0
    _conflicts = 0
    _failed_locks = 0
    """The runs that were lost although their conflict was locked."""
    _runs_without_locks = 0
    """How many more runs go without locks, because these have not helped."""
    _has_read = False
    """True once it has had a conflict at something that it has read."""
    _queued: LockHolder | None = None
    _locked: LockHolder | None = None

    def __init__(self, queues: Queues, began: float) -> None:
        """`began`: the time now, by the clock of the loop."""
        self._queues = queues
        self._names: dict[HotName, bool] = {}
        """Where it has had conflicts; True if it needs the name for itself alone."""
        self._run_began = began

    async def commit(self, attempt: Attempt) -> None:
        """Commit, or leave the conflict in `attempt`. Raises ContentionError, and as `Attempt.commit`."""
        queues = self._queues
        held: list[str] = []
        must_queue = None
        if self._locked:
            held = self._exclusive_names()
        elif queues.in_process:
            must_queue = self._must_queue
        try:
            if name := await attempt.commit(queues.caller, held, must_queue):
                await self._commit_after_others(attempt, name, held)
        except Rerun:
            pass

    async def _commit_after_others(self, attempt: Attempt, name: HotName, held: list[str]) -> None:
        """Wait for the holders of the lock `name`, and send the same commit again. Raises Rerun."""
        queues = self._queues
        for _ in range(_MOST_WAITS):
            if self._must_lock(attempt, name):
                break
            async with AsyncExitStack() as stack:
                has_lock = await self._in_time(name, stack.enter_async_context(queues.locks.pass_as_writer(name)))
                next_name = await attempt.commit(queues.caller, [*held, name.text] if has_lock else held, None)
            if next_name is None:
                return
            name = next_name
        attempt.conflict = name
        attempt.is_hot = True

    def _exclusive_names(self) -> list[str]:
        return [name.text for name in self._names if self._names[name]]

    def _must_queue(self, name: str) -> bool:
        """Return True if another transaction of this loop has its place at `name`. Those that only write there do
        not count, or they would keep the queue alive for each other.
        """
        users = self._queues.in_process.users(name)
        return self not in users and any(isinstance(user, HotKeyWait) and user._has_read for user in users)

    def _must_lock(self, attempt: Attempt, name: HotName) -> bool:
        """Return True if the transaction needs the lock that holds up its commit, and cannot just wait for its end."""
        if self._locked and name >= min(self._names):
            return True  # The holder may be waiting for one of this transaction's locks.
        return attempt.rewrites(name.text) and self._failed_locks < 2

    async def wait(self, attempt: Attempt) -> None:
        """After a conflict: return when it is time for the next run. Raises ContentionError, and as `call`."""
        conflict = attempt.conflict
        assert conflict is not None
        self._has_read |= not conflict.is_key or attempt.has_read(conflict.text)
        has_new_names = self._add_names(attempt, conflict)
        if has_new_names:
            # A long function meets its conflicts one run after the other, and needs time for a run with all locks.
            self._deadline = 0.0
        elif self._locked:
            self._note_failed_lock(attempt, conflict)
        if 0 < self._deadline <= asyncio.get_running_loop().time():
            raise ContentionError(conflict.text, self._queues.caller.call_seconds)
        if has_new_names or self._failed_locks or self._locked:
            await self.leave()
        await self._in_time(conflict, self._take_places(self._should_lock(attempt)))
        self._run_began = asyncio.get_running_loop().time()

    def _should_lock(self, attempt: Attempt) -> bool:
        self._conflicts += 1
        if self._runs_without_locks and not attempt.is_hot:
            self._runs_without_locks -= 1
            return False
        if attempt.is_hot or asyncio.get_running_loop().time() - self._run_began >= SLOW_RUN_SECONDS:
            self._conflicts = max(self._conflicts, CONFLICTS_BEFORE_LOCK)
        return self._conflicts >= CONFLICTS_BEFORE_LOCK

    def _add_names(self, attempt: Attempt, conflict: HotName) -> bool:
        """Note where the next run needs a place; return True if the last one had less."""
        names = self._names.copy()
        for name in (conflict, *(() if conflict.is_key else attempt.range_names())):
            needs_it_alone = attempt.writes_below(name.text) or (attempt.is_hot and name == conflict)
            if name.whole_table() in names:
                name = name.whole_table()  # noqa: PLW2901
            names[name] = names.get(name, False) or name.is_key or needs_it_alone
        if sum(name.is_key for name in names) > _MOST_KEYS:
            names = _with_tables(names, [name for name in names if name.is_key])
        if len(names) > _MOST_NAMES:
            names = _with_tables(names, list(names))
        names = dict(list(names.items())[:_MOST_NAMES])
        has_changed = names != self._names
        self._names = names
        return has_changed

    def _note_failed_lock(self, attempt: Attempt, conflict: HotName) -> None:
        """Lock all that may help once more. After that lock ever more rarely: expiry and `kv.set` ignore locks."""
        self._runs_without_locks = 3**self._failed_locks - 1
        self._failed_locks += 1
        if self._failed_locks == 1:
            names = [*self._names, *attempt.inner_names(conflict)]
            self._names = dict.fromkeys(names[:_MOST_NAMES], True)

    async def _take_places(self, with_locks: bool) -> None:
        queues = self._queues
        seconds = queues.caller.call_seconds
        if self._queued is None:
            # A key may be spelled like a prefix, and is one queue with it. The locks' order makes the waits shortest.
            texts = sorted(set(self._exclusive_names()), reverse=True)
            self._queued = LockHolder((queues.in_process.hold(text, self) for text in texts), seconds)
            await self._queued.enter()
        if with_locks:
            exclusive = self._exclusive_names()
            names = {name.text: name for name in sorted(self._names, reverse=True)}
            locks = (queues.locks.hold(name, text in exclusive) for text, name in names.items())
            self._locked = LockHolder(locks, seconds)
            with suppress(LocksFullError):  # Retry without the lock: it only reduces conflicts.
                await self._locked.enter()

    async def _in_time(self, name: HotName, waiting: Awaitable[T]) -> T:
        """Wait for others until the deadline. Raises ContentionError, and as `call`."""
        seconds = self._queues.caller.call_seconds
        self._deadline = self._deadline or asyncio.get_running_loop().time() + seconds
        try:
            async with asyncio.timeout_at(self._deadline):
                return await waiting
        except TimeoutError:
            raise ContentionError(name.text, seconds) from None
        except NotServedError as error:  # No commit is in flight.
            raise NotServedError(error.reason, may_still_happen=False) from None

    @property
    def has_places(self) -> bool:
        """False if `leave` has nothing to do."""
        return self._queued is not None

    async def leave(self) -> None:
        """Give up the places; the locks first, or the next in this process would find them taken."""
        queued, self._queued = self._queued, None
        locked, self._locked = self._locked, None
        if queued is None:
            return
        try:
            if locked is not None:
                await locked.leave()
        finally:
            queued.cancel()
        await queued.leave()


def _with_tables(names: dict[HotName, bool], replaced: list[HotName]) -> dict[HotName, bool]:
    """Return `names` with their tables in place of some."""
    wider: dict[HotName, bool] = {}
    for name, is_exclusive in names.items():
        kept = name.whole_table() if name in replaced else name
        wider[kept] = wider.get(kept, False) or is_exclusive
    return wider
