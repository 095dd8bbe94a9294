"""State machine wrappers with an `async def apply` that waits halfway through each batch of requests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from pyraft.host import Request
from rafttest.host_sim.checker.watched_machine import FileWatchedMachine, Watched, WatchedMachine, WithDigest


class Waiting(Watched):
    """Wraps a state machine with a synchronous `apply` as an AsyncStateMachine."""

    captures_in_thread = False
    wait: Callable[[int], Awaitable[None]]
    """Hook awaited in the middle of each `apply` call, with the number of requests in the batch."""
    on_cancel: Callable[[], None]

    async def apply(self, requests: Sequence[Request]) -> Sequence[bytes]:  # type: ignore[override]
        half = len(requests) // 2
        replies = super().apply(requests[:half])
        self.is_in_call = True
        try:
            await self.wait(len(requests))
        except asyncio.CancelledError:
            self.on_cancel()
            raise
        self.is_in_call = False
        return [*replies, *super().apply(requests[half:])]


class _Plain(Waiting, WatchedMachine):
    """Async, with in-memory snapshots."""


class _Files(Waiting, FileWatchedMachine):
    """Async, with file snapshots."""


class _PlainWithDigest(_Plain, WithDigest):
    """Async, with in-memory snapshots and digests."""


class _FilesWithDigest(_Files, WithDigest):
    """Async, with file snapshots and digests."""


def waiting_class(*, uses_files: bool, has_digest: bool) -> type[Waiting]:
    if uses_files:
        return _FilesWithDigest if has_digest else _Files
    return _PlainWithDigest if has_digest else _Plain
