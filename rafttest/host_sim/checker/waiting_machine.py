"""Waiting machines: watched machines with an `async def apply`, which waits when half of its requests are applied."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from pyraft.host import Request
from rafttest.host_sim.checker.watched_machine import FileWatchedMachine, Watched, WatchedMachine, WithDigest


class Waiting(Watched):
    """An AsyncStateMachine around an application whose own `apply` is plain."""

    captures_in_thread = False
    wait: Callable[[int], Awaitable[None]]
    """Is awaited in the middle of each call, with the number of its requests."""
    on_cancel: Callable[[], None]

    async def apply(self, requests: Sequence[Request]) -> Sequence[bytes]:  # type: ignore[override]
        """As AsyncStateMachine."""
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
    """Its snapshot is one piece."""


class _Files(Waiting, FileWatchedMachine):
    """Its snapshots are files."""


class _PlainWithDigest(_Plain, WithDigest):
    """Its snapshot is one piece, and it has digests."""


class _FilesWithDigest(_Files, WithDigest):
    """Its snapshots are files, and it has digests."""


def waiting_class(*, uses_files: bool, has_digest: bool) -> type[Waiting]:
    """Return the class of this kind."""
    if uses_files:
        return _FilesWithDigest if has_digest else _Files
    return _PlainWithDigest if has_digest else _Plain
