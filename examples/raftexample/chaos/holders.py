"""Clients that grant leases, attach keys, renew for a while, and then abandon or revoke them.

Each holder looks at its lease until that has ended, and one watch shows the deletions of all. `Tenancy` judges what
they see.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from itertools import cycle
from typing import Final

from ..client import (
    BadRequestError,
    Client,
    HistoryLostError,
    LeaseNotFoundError,
    RefusedError,
    UnavailableError,
    UnknownOutcomeError,
)
from ..cluster import Cluster
from .background import Background
from .tenancy import Tenancy

ENDS_SECONDS: Final = 30.0
"""The time in which all leases must end once the faults are over."""
COUNTED: Final = ("renewals", "leases expired", "leases revoked", "leases held by Cluster", "ends shown by a watch")

_PREFIX: Final = "leased/"
_TTLS: Final = (1, 2, 3)
_KEYS: Final = 3
_PAUSE_SECONDS: Final = 0.05
_NO_ANSWER: Final = (UnavailableError, UnknownOutcomeError)


class Holders(Background):
    """Holders of leases. Each request goes to a random one of `nodes`, or through a `Cluster` from `connect`."""

    def __init__(
        self, client: Client, nodes: Callable[[], list[int]], connect: Callable[[], Cluster], rng: random.Random
    ) -> None:
        super().__init__()
        self.counts = Counter(dict.fromkeys(COUNTED, 0))
        self.tenancies: dict[str, Tenancy] = {}
        """By prefix."""
        self._client = client
        self._nodes = nodes
        self._connect = connect
        self._rng = rng
        self._is_ending = False

    def begin(self, holders: int) -> None:
        """Start the watch and the holders."""
        self._tasks = [asyncio.create_task(work) for work in (self._watch(), *map(self._work, range(holders)))]

    def check(self) -> str:
        """Return the first violation, or "". Re-raises any unexpected error that a client hit."""
        for task in self._tasks:
            if task.done():
                task.result()
        return next((one.violations[0] for one in self.tenancies.values() if one.violations), "")

    async def end(self) -> str:
        """Wait until no lease is left, even one whose grant got no answer; return the violation, or "".

        Call this once the faults are over.
        """
        self._is_ending = True
        deadline = time.monotonic() + ENDS_SECONDS
        left = "no node has listed them"
        while time.monotonic() < deadline:
            if wrong := self.check():
                return wrong
            is_done = all(task.done() for task in self._tasks[1:])
            with suppress(*_NO_ANSWER):
                stored = await self._client.export_all(self._node())
                if is_done and not stored.ttls:
                    keys = sorted(key for key in stored.values if key.startswith(_PREFIX.encode()))
                    return f"the keys {keys[:5]} have outlived their leases" if keys else self.check()
                left = f"the store has {sorted(stored.ttls)}"
            await asyncio.sleep(10 * _PAUSE_SECONDS)
        return f"abandoned leases have not ended {ENDS_SECONDS:.0f} s after the last fault: {left}"

    async def _work(self, number: int) -> None:
        ways = (self._hold_and_abandon, self._hold_and_revoke, self._hold_by_cluster)
        first = number % len(ways)
        for hold in cycle(ways[first:] + ways[:first]):
            if self._is_ending:
                return
            try:
                await hold(self._rng.choice(_TTLS))
            except BadRequestError:  # a bug, which no fault explains
                raise
            except (RefusedError, UnknownOutcomeError):  # It has got no lease.
                await asyncio.sleep(_PAUSE_SECONDS)

    async def _hold_and_abandon(self, ttl: int) -> None:
        await self._see_end(await self._hold(ttl))
        self.counts["leases expired"] += 1

    async def _hold_and_revoke(self, ttl: int) -> None:
        tenancy = await self._hold(ttl)
        tenancy.revoked_at = time.monotonic()
        if await self._ask(tenancy, self._client.revoke(self._node(), tenancy.id)):
            tenancy.saw_gone(time.monotonic())
            self.counts["leases revoked"] += 1
        await self._see_end(tenancy)

    async def _hold(self, ttl: int) -> Tenancy:
        """Grant a lease, attach keys, and renew it for up to twice its time to live."""
        client, sent = self._client, time.monotonic()
        tenancy = self._note(await client.grant(self._node(), ttl), sent + ttl)
        await self._attach(tenancy, lambda key: client.put(self._node(), key, b"held", lease=tenancy.id))
        until = time.monotonic() + 2 * ttl * self._rng.random()
        while time.monotonic() < until and not tenancy.is_gone:
            await asyncio.sleep(ttl / 2 * self._rng.random())
            sent = time.monotonic()
            if await self._ask(tenancy, client.renew(self._node(), tenancy.id)):
                tenancy.promise(sent + ttl)
                self.counts["renewals"] += 1
        return tenancy

    async def _hold_by_cluster(self, ttl: int) -> None:
        """Let `Cluster` renew and revoke a lease. Its promise is `is_held`."""
        async with self._connect() as store, store.lease(ttl) as lease:
            tenancy = self._note(lease.id, 0.0)
            await self._attach(tenancy, lambda key: store.put(key, b"held", lease=lease.id))
            until = time.monotonic() + 2 * ttl * self._rng.random()
            while (now := time.monotonic()) < until and lease.is_held:
                tenancy.promise(now)
                await asyncio.sleep(_PAUSE_SECONDS)
            tenancy.revoked_at = time.monotonic()
        await self._see_end(tenancy)
        self.counts["leases held by Cluster"] += 1

    def _note(self, id: int, promised_until: float) -> Tenancy:
        prefix = f"{_PREFIX}{len(self.tenancies) + 1}/"
        self.tenancies[prefix] = Tenancy(id, prefix, promised_until)
        return self.tenancies[prefix]

    async def _attach(self, tenancy: Tenancy, put: Callable[[bytes], Awaitable[int]]) -> None:
        for number in range(_KEYS):
            key = f"{tenancy.prefix}{number}".encode()
            if await self._ask(tenancy, put(key)):
                tenancy.attached.add(key)

    async def _see_end(self, tenancy: Tenancy) -> None:
        """Look at a lease and its keys until both have been read after its end."""
        while True:
            was_gone = tenancy.is_gone
            await self._ask(tenancy, self._client.lease(self._node(), tenancy.id))
            with suppress(*_NO_ANSWER):
                sent = time.monotonic()
                page = await self._client.page(self._node(), tenancy.prefix)
                tenancy.saw_keys([found.key for found in page.found], sent, time.monotonic())
                if was_gone:
                    return
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _ask(self, tenancy: Tenancy, request: Awaitable[object]) -> bool:
        """Send a request that needs the lease, note what its answer says, and return whether it has succeeded."""
        sent = time.monotonic()
        try:
            await request
        except LeaseNotFoundError:
            tenancy.saw_gone(time.monotonic())
            return False
        except _NO_ANSWER:
            return False
        tenancy.saw_alive(sent)
        return True

    async def _watch(self) -> None:
        since: int | None = None
        while True:
            try:
                async with self._connect() as store, aclosing(store.watch(_PREFIX, since=since)) as watch:
                    async for revision, changes in watch:
                        since = revision + 1
                        self._note_deletions(revision, [key for key, value in changes.items() if value is None])
            except HistoryLostError:  # after a long wait at a node that was cut off
                since = None
            except _NO_ANSWER:  # All nodes that it knew may have moved or left.
                await asyncio.sleep(_PAUSE_SECONDS)

    def _note_deletions(self, revision: int, keys: list[bytes]) -> None:
        for prefix in {key.decode().rpartition("/")[0] + "/" for key in keys}:
            self.tenancies[prefix].saw_deletion(revision, time.monotonic())
            self.counts["ends shown by a watch"] += 1

    def _node(self) -> int:
        return self._rng.choice(self._nodes())
