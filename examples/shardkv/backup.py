"""Backs up a running store by reading each slot from the group that serves it.

A backup only reads, so it delays no move and leaves nothing behind if interrupted. Group snapshots would not work: they
are taken at different moments, so a moving slot could be in none of them or in two.

- **A page is used only if its group served the slot, with the same epoch, before and after the read.** A group raises
  the epoch whenever it stops serving a slot, so the group served the slot throughout, and the page holds every write
  acknowledged by then. Otherwise the page is reread from the slot's current owner.
- **Sessions are consistent with the pairs.** A one-page slot is read atomically. For a larger slot, the sessions are
  read before and after the pairs, and any that differ are dropped, since the pairs may or may not reflect their latest
  requests. A retry in such a session is refused as expired instead of being applied again.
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
"""Record key of a slot's count of opened sessions (`shard.sessions`). Every slot in a backup has this record."""
_SESSION: Final = b"s"
"""Prefix of session record keys, which sort after all pairs."""

_AT_ONCE: Final = 16
_PAUSE_SECONDS: Final = 0.05


async def save(routes: Routes, path: Path, *, seconds: float = 60.0, progress: Progress = lambda *_: None) -> None:
    """Back up every write acknowledged before this call to `path`. A failure leaves an existing file intact.

    `seconds` limits how long a slot may be unavailable. `progress` counts slots. Raises NotServedError, OSError, or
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
            if not has_opened:  # then the slot has no sessions either, so this key sorts last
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
    """Reads one slot, following it if it moves between groups."""

    def __init__(self, routes: Routes, slot: int, seconds: float) -> None:
        self._routes = routes
        self._slot = slot
        self._seconds = seconds
        self._served: tuple[int, int] | None = None
        """The (group, epoch) last seen serving the slot; None if unknown."""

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
        """Read the page that starts at `begin` from the group serving the slot. Raises NotServedError."""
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
            with suppress(NotServedError):  # shard groups may serve even without the meta group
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
        """Return the slot's epoch in `group`, or None if the group does not serve the slot."""
        view = View.decode(await self._ask(group, ask_view(self._slot)))
        return view.epoch if view.status is SlotStatus.RUNNING else None

    async def _ask(self, group: int, question: bytes) -> bytes:
        reply = Reply.decode(await self._routes.ask(group, question))
        if reply.code is not Code.DONE:
            raise ValueError(f"expected an answer about slot {self._slot} from group {group}, got {reply.code.name}")
        return reply.data
