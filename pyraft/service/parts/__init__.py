"""The ready-made parts of every service: keys, locks and jobs. docs/service-parts.md is their manual.

    state       what is replicated, and the commands
    token_floor how tokens rise with each term
    timing      the leader's steps of time; waiting for a change
    keys        compare-and-set, expiry, watches
    locks       acquiring, renewing, interrupting; `holders` and `with_blocks` tell who is inside a block
    jobs        turns, claimed under a lock
    table       a prefix and a type; `values` encodes, `records` keeps unknown fields, `table_keys` has the single calls
    attempt     one run of a transaction; `transactions` repeats it, `commits` judges it, `ranges` has its pages
    contention  which transaction runs next at a hot key; `hot_locks` and `lock_holder` have the locks for that
    blocking    all of it for threads

The classes here give them to `Service` and to the clients.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import cached_property, partial
from typing import Concatenate, Final, TypeVar, cast, overload

from pyraft.blocks import Held
from pyraft.service.callers import BlockingCaller, Caller, LocalNode, P, R, Tasks
from pyraft.service.parts.blocking import BlockingHold, BlockingKeys
from pyraft.service.parts.blocking_turn import BlockingTurn
from pyraft.service.parts.contention import Queues
from pyraft.service.parts.jobs import Job, Turn, name_job, run_job, take_turn
from pyraft.service.parts.keys import Keys
from pyraft.service.parts.locks import LEAST_TTL, AsyncWithBlock, Locks
from pyraft.service.parts.state import PartsState
from pyraft.service.parts.table import Table, V
from pyraft.service.parts.table_keys import BlockingTableKeys, TableKeys
from pyraft.service.parts.timing import keep_time, milliseconds, share_time
from pyraft.service.parts.transactions import (
    BlockingTransaction,
    Transaction,
    run_function,
    transact_blocking,
    until_committed,
)
from pyraft.service.state import State

J = TypeVar("J", bound=Job)

STATES: Final[dict[str, type[State]]] = {"parts": PartsState}
"""The states that every service has beside the user's, by the name that they have in the log and in snapshots."""


class AsyncParts(Caller):
    """Keys, locks and turns, for asyncio."""

    @property
    def kv(self) -> Keys:
        """The keys of the service."""
        return Keys(self)

    def table(self, table: Table[V]) -> TableKeys[V]:
        """Return the single reads, writes and watches of a table."""
        return TableKeys(self, lambda: self._queues, table)

    async def transact(
        self, function: Callable[Concatenate[Transaction, P], Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Run `await function(tx, ...)` here, apply all its writes at once, and return its result. If what it has read
        was changed meanwhile it runs again, so it should have no other effects. If it raises, nothing is written.

        Raises ContentionError, LockLostError, TransactionTooLargeError, KeysFullError, and as `call`.
        """
        queues = self._queues
        return (await until_committed(queues, partial(run_function, queues.caller, function, args, kwargs)))[0]

    def lock(self, name: str, *, ttl: float = 10.0, timeout: float | None = None) -> AbstractAsyncContextManager[Held]:
        """Wait for the lock `name`, and hold it for an `async with` block. It is renewed meanwhile.

        `ttl`: the seconds after which the lock of a dead holder is free. `timeout`: raise LockTimeoutError after so
        many seconds; 0: if the lock is not free. If it cannot be renewed in time, the block is cancelled, and
        LockLostError is raised in its place. It is not reentrant (RuntimeError). Raises as `call`, too.
        """
        return AsyncWithBlock(partial(self._locks.hold, name, ttl, timeout))

    def turn(self, name: str, *, every: float | None = None, ttl: float = 5.0) -> AbstractAsyncContextManager[Turn]:
        """Wait for the next turn of the job `name`, and have it for an `async with` block.

        Of all who wait, one gets it: when the last turn has ended, and began at least `every` seconds ago. `ttl` and
        the errors are those of `lock`.
        """
        locks = self._locks
        return AsyncWithBlock(lambda holder: take_turn(locks, name, every, ttl, owner=holder))

    @cached_property
    def _locks(self) -> Locks:
        return Locks(self)

    @cached_property
    def _queues(self) -> Queues:
        return Queues(self._locks)


class BlockingParts(BlockingCaller):
    """Keys, locks and turns, for threads."""

    @property
    def kv(self) -> BlockingKeys:
        """The keys of the service."""
        return BlockingKeys(self)

    def table(self, table: Table[V]) -> BlockingTableKeys[V]:
        """As `AsyncParts.table`."""
        return BlockingTableKeys(self, self._queues, table)

    def transact(
        self, function: Callable[Concatenate[BlockingTransaction, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """As `AsyncParts.transact`, for a plain function. It runs in the caller's thread."""
        return transact_blocking(self, self._queues, function, args, kwargs)

    @property
    @abstractmethod
    def _queues(self) -> Queues:
        """Those of the asyncio client."""

    def lock(
        self, name: str, *, ttl: float = 10.0, timeout: float | None = None, interrupt: bool = True
    ) -> AbstractContextManager[Held]:
        """As `AsyncParts.lock`, for a `with` block.

        If the lock is lost, LockLostError is raised in the block as KeyboardInterrupt would be, but only when a call
        that blocks has returned. `interrupt=False`: raise it only from `check()`, and at the end of the block.
        The same holds where the thread is not known to be inside the block, as in a FastAPI dependency.
        """
        return BlockingHold(self, lambda client, holder: client._locks.hold(name, ttl, timeout, holder), interrupt)

    def turn(
        self, name: str, *, every: float | None = None, ttl: float = 5.0, interrupt: bool = True
    ) -> AbstractContextManager[Turn]:
        """As `AsyncParts.turn`, for a `with` block. `interrupt`: as in `lock`."""
        return BlockingTurn(self, name, every, ttl, interrupt)


class ServiceParts(AsyncParts, Tasks):
    """Jobs, and the logged time."""

    def __init__(self) -> None:
        super().__init__()
        self._jobs: set[str] = set()
        self.while_leading(keep_time)
        self.while_running(share_time)

    @overload
    def singleton(self, job: J) -> J: ...
    @overload
    def singleton(self, *, every: float | None = None, name: str = "", ttl: float = 5.0) -> Callable[[J], J]: ...
    def singleton(
        self, job: J | None = None, *, every: float | None = None, name: str = "", ttl: float = 5.0
    ) -> J | Callable[[J], J]:
        """Decorate `async def job(turn: Turn)`, with or without arguments; the leader then runs it.

        `every`: the seconds from the start of one run to the next. Without it the job runs once on each new leader,
        usually without end, and is started again if it raises. A run is cancelled when the node loses leadership or
        fails. `name`: the job's name in the log; by default the function's. `ttl`: as in `lock`.
        """
        milliseconds("ttl", ttl, LEAST_TTL)
        if every is not None:
            milliseconds("every", every)

        def register(job: J) -> J:
            chosen = name_job(job, name)
            if chosen in self._jobs:
                raise ValueError(f"there is a job {chosen!r} already; give this one another `name`")
            self._jobs.add(chosen)

            async def run(node: LocalNode, term: int) -> None:
                await run_job(job, self._locks, node, term, chosen, every, ttl)

            self.while_leading(run)
            return job

        return register if job is None else register(job)

    @property
    def _locks(self) -> Locks:
        """Those of the node that runs here: in a test, one definition has several."""
        return self.local._locks if isinstance(self.local, AsyncParts) else Locks(self)

    @property
    def _queues(self) -> Queues:
        return cast(AsyncParts, self.local)._queues
