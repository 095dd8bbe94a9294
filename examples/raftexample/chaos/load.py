"""Clients that write and read continuously, and check every response.

Each key has one writer, which writes versions 1, 2, 3 ... in turn, each after the previous one has been answered. A
version with an unknown outcome is the key's last, because it may still take effect and overwrite a later version. Under
these conditions, reads are linearizable if and only if each returns a version that is

- not older than the latest one acknowledged, or returned by any read, before this read began;
- not newer than the latest one whose write began before this read ended;
- not one that a node has definitely refused.

Source: Herlihy and Wing, Linearizability (1990); for one writer, Lamport, On Interprocess Communication (1986).
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from ..client import BadRequestError, RefusedError, UnknownOutcomeError
from .background import Background

VERSIONS_A_KEY = 8
"""The versions written to a key before its writer moves on, so that many keys have a final value to check."""

_PAUSE_SECONDS = 0.02
"""The back-off after a failed request, so that a cluster without a leader is not flooded."""


class Store(Protocol):
    """The store that is put under load; see `examples.raftexample.client.Client`."""

    async def put(self, node: int, key: str, value: bytes) -> object: ...

    async def get(self, node: int, key: str, *, stale: bool = False) -> bytes | None: ...


@dataclass
class Register:
    """The write history of one key, against which reads are checked."""

    key: str
    begun: int = 0
    acknowledged: int = 0
    seen: int = 0  # the newest version that a finished read has returned
    never: dict[int, str] = field(default_factory=dict)  # the refused versions, each with its error message
    closed: bool = False

    @property
    def oldest_allowed(self) -> int:
        """The oldest version that a read which begins now may return."""
        return max(self.acknowledged, self.seen)

    def value(self, version: int) -> bytes:
        """Return the value that is written as `version`."""
        return f"{self.key} version {version}".encode()

    def version_of(self, value: bytes | None) -> int | None:
        """Return the version that `value` encodes: 0 for an absent value, None if it was never written to this key."""
        if value is None:
            return 0
        head, _, number = value.decode(errors="replace").rpartition(" version ")
        return int(number) if head == self.key and number.isascii() and number.isdigit() else None

    def check(self, value: bytes | None, oldest: int) -> str | None:
        """Check the `value` of a read that has just ended, and return a description of the violation, or None.

        `oldest` is the value of `oldest_allowed` when the read began.
        """
        version = self.version_of(value)
        if version is None:
            return f"{value!r} was never written to it"
        if version in self.never:
            return f"version {version} was refused, as one that would never happen: {self.never[version]}"
        if version < oldest:
            return f"version {version} is stale: {oldest} was acknowledged or read before this read began"
        if version > self.begun:
            return f"version {version} has not been written yet, {self.begun} is the latest"
        self.seen = max(self.seen, version)
        return None


@dataclass
class Counts:
    """Request counts so far. `last_write` is the monotonic time of the latest successful write."""

    writes: int = 0
    reads: int = 0
    refused: int = 0
    unknown: int = 0
    last_write: float = 0.0


class Load(Background):
    """Runs writers and readers, and collects descriptions of consistency errors in `violations`.

    Each client sticks to one node while the node list is unchanged, so an unresponsive node blocks only its own
    clients. Leaving the `with` block stops all clients immediately.
    """

    def __init__(self, store: Store, nodes: Callable[[], list[int]], rng: random.Random) -> None:
        super().__init__()
        self.store = store
        self.registers: list[Register] = []
        self.counts = Counts()
        self.violations: list[str] = []
        self._nodes = nodes
        self._rng = rng
        self._stopping = False

    def begin(self, writers: int, readers: int) -> None:
        """Start the writer and reader tasks."""
        self.counts.last_write = time.monotonic()
        self._tasks = [asyncio.create_task(self._write(number)) for number in range(writers)]
        self._tasks += [asyncio.create_task(self._read(number)) for number in range(readers)]

    async def end(self) -> None:
        """Let the requests in flight finish, then stop. Re-raises a client's error from an unexpected response."""
        self._stopping = True
        await asyncio.gather(*self._tasks)

    def check(self) -> None:
        """Re-raise the error of any client that failed on an unexpected response."""
        for task in self._tasks:
            if task.done():
                task.result()

    async def _write(self, number: int) -> None:
        while not self._stopping:
            register = Register(f"key-{len(self.registers) + 1}")
            self.registers.append(register)
            while not self._stopping and not register.closed and register.begun < VERSIONS_A_KEY:
                await self._write_next(register, number)
            register.closed = True

    async def _write_next(self, register: Register, number: int) -> None:
        register.begun += 1
        version = register.begun
        node = self._node(number)
        try:
            await self.store.put(node, register.key, register.value(version))
        except BadRequestError:  # a bug, which no fault explains
            raise
        except RefusedError as error:
            self.counts.refused += 1
            register.never[version] = f"{error} (node {node}, {time.monotonic():.3f} s)"
            await asyncio.sleep(_PAUSE_SECONDS)
        except UnknownOutcomeError:
            self.counts.unknown += 1
            register.closed = True
            await asyncio.sleep(_PAUSE_SECONDS)
        else:
            register.acknowledged = version
            self.counts.writes += 1
            self.counts.last_write = time.monotonic()

    async def _read(self, number: int) -> None:
        while not self._stopping:
            if not self.registers:
                await asyncio.sleep(_PAUSE_SECONDS)
                continue
            # Mostly keys that are being written, and now and then one from long ago.
            recent = self.registers if self._rng.random() < 0.1 else self.registers[-12:]
            await self._read_one(self._rng.choice(recent), self._node(number))

    async def _read_one(self, register: Register, node: int) -> None:
        oldest = register.oldest_allowed
        began = time.monotonic()
        try:
            value = await self.store.get(node, register.key)
        except BadRequestError:  # a bug, which no fault explains
            raise
        except (RefusedError, UnknownOutcomeError):
            await asyncio.sleep(_PAUSE_SECONDS)
            return
        wrong = register.check(value, oldest)
        ended = time.monotonic()
        self.counts.reads += 1
        if wrong is not None:
            self.violations.append(f"GET /{register.key} on node {node}, from {began:.3f} to {ended:.3f} s: {wrong}")

    def _node(self, number: int) -> int:
        """Return the node that client `number` uses."""
        nodes = self._nodes()
        return nodes[number % len(nodes)]

    async def check_everything(self, nodes: list[int]) -> int:
        """Check every key in the local state of every node, and return the number of keys.

        Call this after the load has stopped and the nodes have converged. Each node must then have the last
        acknowledged version, or a later one whose outcome was unknown.
        """
        many = asyncio.Semaphore(32)

        async def check(register: Register, node: int) -> None:
            async with many:
                value = await self.store.get(node, register.key, stale=True)
            wrong = register.check(value, register.oldest_allowed)
            if wrong is not None:
                self.violations.append(f"in the end, /{register.key} on node {node}: {wrong}")

        await asyncio.gather(*(check(register, node) for register in self.registers for node in nodes))
        return len(self.registers)
