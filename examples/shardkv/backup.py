"""Backup: reads each slot of a running store from the group that serves it. It only asks, so it holds up no move, and
leaves nothing behind if it is interrupted.

Snapshots of groups would not do: they are taken at different moments, so a slot that moves may be in none or in two.

- **A page counts only if its group served the slot before and after it, with the same epoch.** Each change of the
  status raises the epoch, so the group served it in between, and the page has all that was acknowledged until then.
  Otherwise the page is read again, wherever the slot is by then.
- **Sessions fit the pairs.** A slot of one page is as of one moment. Of a larger one the sessions are read before the
  pairs and after them, and those that differ are left out: the pairs may or may not have their latest requests. A
  request of such a session is refused as expired, and not applied again.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from pyraft.host import NotServedError

from .backup_file import Progress, Writer
from .routes import Routes
from .shard.commands import Code, Reply
from .shard.operations import AFTER_PAIRS
from .shard.questions import ask_page, ask_view
from .shard.records import ALL_BUCKETS, Page
from .shard.slot import SlotStatus, View
from .slots import META

OPENED: Final = b"n"
"""The key of the number of sessions that a slot has opened (`shard.sessions`). Each slot in a backup has it."""
_SESSION: Final = b"s"
"""The keys of sessions begin with it. They follow those of all pairs."""

_AT_ONCE: Final = 16
_PAUSE_SECONDS: Final = 0.05


async def save(routes: Routes, path: Path, *, seconds: float = 60.0, progress: Progress = lambda *_: None) -> None:
    """Write all that was acknowledged before the call to a file. A failure leaves an earlier file as it was.

    `seconds`: how long a slot may be served by nobody. `progress` counts slots. Raises NotServedError, OSError;
    ValueError if the store has no group.
    """
    found = await routes.refresh()
    if not found.groups:
        raise ValueError("the store has no shard group yet, and so no pairs")
    waiting, done = iter(range(len(found.owners))), 0

    async def work(writer: Writer) -> None:
        nonlocal done
        for slot in waiting:
            has_opened = False
            async for records in _SlotReader(routes, slot, seconds).records():
                writer.add(slot, records)
                has_opened |= any(key == OPENED for key, _ in records)
            if not has_opened:  # so it has no sessions either, and this is its last key
                writer.add(slot, [(OPENED, bytes(8))])
            done += 1
            progress(done, len(found.owners))

    with closing(Writer(path, found)) as writer:
        try:
            async with asyncio.TaskGroup() as workers:
                for _ in range(_AT_ONCE):
                    workers.create_task(work(writer))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        writer.finish()


class _SlotReader:
    """Follows one slot from group to group."""

    def __init__(self, routes: Routes, slot: int, seconds: float) -> None:
        self._routes = routes
        self._slot = slot
        self._seconds = seconds
        self._served: tuple[int, int] | None = None
        """The group that served the slot at the last look, and its epoch."""

    async def records(self) -> AsyncIterator[list[tuple[bytes, bytes]]]:
        """Yield all records, page by page."""
        page = await self._page(b"")
        if not page.end:
            yield page.records
            return
        before = {key: value async for records in self._pages(AFTER_PAIRS) for key, value in records}
        async for records in self._pages(b""):
            yield [(key, value) for key, value in records if not key.startswith(_SESSION) or before.get(key) == value]

    async def _pages(self, begin: bytes) -> AsyncIterator[list[tuple[bytes, bytes]]]:
        while True:
            page = await self._page(begin)
            yield page.records
            if not (begin := page.end):
                return

    async def _page(self, begin: bytes) -> Page:
        """Return a page that a group had while it served the slot. Raises NotServedError."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._seconds
        while True:
            try:
                group, epoch = self._served = self._served or await self._find()
                page = await self._ask(group, ask_page(self._slot, ALL_BUCKETS, begin))
                if await self._epoch(group) == epoch:
                    return Page.decode(page)
                reason = "it is moving"
            except NotServedError as error:
                reason = error.reason
            self._served = None
            if loop.time() >= deadline:
                text = f"slot {self._slot} was not served for {self._seconds:g} s: {reason}; see `shardkv ctl status`"
                raise NotServedError(text, may_still_happen=False)
            await asyncio.sleep(_PAUSE_SECONDS)
            with suppress(NotServedError):  # the groups may serve all the same
                await self._routes.refresh()

    async def _find(self) -> tuple[int, int]:
        """Return the group that serves the slot, and its epoch. Raises NotServedError."""
        found = self._routes.map
        move = found.moves.get(self._slot)
        failure = NotServedError("it is moving" if move else "its group does not have it", may_still_happen=False)
        for group in (found.owners[self._slot], move.to if move else META):
            try:
                if group != META and (epoch := await self._epoch(group)) is not None:
                    return group, epoch
            except NotServedError as error:
                failure = NotServedError(f"group {group}: {error.reason}", may_still_happen=False)
        raise failure

    async def _epoch(self, group: int) -> int | None:
        """Return the epoch of the slot in a group; None if that does not serve it."""
        view = View.decode(await self._ask(group, ask_view(self._slot)))
        return view.epoch if view.status is SlotStatus.RUNNING else None

    async def _ask(self, group: int, question: bytes) -> bytes:
        reply = Reply.decode(await self._routes.ask(group, question))
        if reply.code is not Code.DONE:
            raise ValueError(f"expected an answer about slot {self._slot} from group {group}, got {reply.code.name}")
        return reply.data
