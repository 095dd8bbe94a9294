"""Two consistency checks to run under faults: a counter that must add up, and a copy that must match the store.

Adder tasks increment one counter by compare-and-set. They resend an unanswered write to any node with the same
idempotency key. The final counter must equal the number of successes, which exposes an increment that was applied
twice, or acknowledged and then lost.

A copier task starts empty and applies every change that a watch delivers, switching nodes when a watch ends. Its final
copy must equal the store.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Final, TypeVar

from ..client import (
    Client,
    ConditionFailedError,
    Once,
    SessionExpiredError,
    UnavailableError,
    UnknownOutcomeError,
    apply_changes,
)
from .background import Background

T = TypeVar("T")

NUMBER: Final = "number"
_PAUSE_SECONDS: Final = 0.02


class Bookkeeping(Background):
    """Runs the tasks that increment a counter and copy the store. Each request goes to a random one of `nodes`."""

    def __init__(self, client: Client, nodes: Callable[[], list[int]], rng: random.Random) -> None:
        super().__init__()
        self.added = 0
        self.copied: dict[bytes, bytes] = {}
        self._client = client
        self._nodes = nodes
        self._rng = rng
        self._revision = 1
        """The last revision in the copy."""
        self._is_ending = False

    def begin(self, adders: int) -> None:
        """Start the copier task and `adders` adder tasks. The store must be new."""
        self._tasks = [asyncio.create_task(self._copy()), *(asyncio.create_task(self._add()) for _ in range(adders))]

    def check(self) -> None:
        """Re-raise the error of any adder or copier task that failed on an unexpected response."""
        for task in self._tasks:
            if task.done():
                task.result()

    async def end(self) -> str:
        """Let the adders finish, and return a description of any inconsistency, or "" if there is none.

        Call this once the cluster is available and nothing else writes to it.
        """
        self._is_ending = True
        await asyncio.gather(*self._tasks[1:])
        found = await self._ask(lambda node: self._client.find(node, NUMBER))
        number = int(found.value) if found is not None else 0
        if number != self.added:
            return f"{self.added} adds were acknowledged, and the number is {number}"
        stored: dict[bytes, bytes] = {}
        revision = 0
        while self._revision != revision:  # writes of unknown outcome may still arrive
            revision, stored = await self._ask(self._client.export)
            while self._revision < revision:
                self.check()
                await asyncio.sleep(_PAUSE_SECONDS)
        if differing := {key for key, _ in stored.items() ^ self.copied.items()}:
            return f"the copy made by watches differs in {sorted(differing)[:5]}"
        return ""

    async def _add(self) -> None:
        session = await self._ask(self._client.register)
        number = 0
        while not self._is_ending:
            number += 1
            try:
                await self._add_one(Once(session, number))
            except ConditionFailedError:  # another adder was faster
                continue
            self.added += 1

    async def _add_one(self, once: Once) -> None:
        found = await self._ask(lambda node: self._client.find(node, NUMBER))
        value, revision = (int(found.value), found.revision) if found is not None else (0, 0)
        await self._ask(lambda node: self._client.put(node, NUMBER, b"%d" % (value + 1), revision=revision, once=once))

    async def _copy(self) -> None:
        while True:
            try:
                await self._follow(self._rng.choice(self._nodes()))
            except UnavailableError:
                await asyncio.sleep(_PAUSE_SECONDS)

    async def _follow(self, node: int) -> None:
        """Apply the changes from a watch on `node` to the copy until the watch ends."""
        async with aclosing(self._client.watch(node, since=self._revision + 1)) as watch:
            async for revision, changes in watch:
                apply_changes(self.copied, changes)
                self._revision = revision

    async def _ask(self, ask: Callable[[int], Awaitable[T]]) -> T:
        """Retry `ask` on random nodes until one responds."""
        while True:
            try:
                return await ask(self._rng.choice(self._nodes()))
            except SessionExpiredError:
                raise
            except (UnavailableError, UnknownOutcomeError):
                await asyncio.sleep(_PAUSE_SECONDS)
