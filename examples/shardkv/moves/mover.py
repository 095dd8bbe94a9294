"""Mover: carries out the moves in the map, on the node that leads the meta group.

An old and a new leader may both do this for a while. This is safe (`moves.plan`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from pyraft.host import HostError, Listener, RequestRefusedError

from ..meta import Meta
from ..meta.cluster_map import Move
from ..routes import Routes
from ..slots import META
from .carry import Carrier

logger = logging.getLogger(__name__)

MAX_AT_ONCE: Final = 32
"""Maximum concurrent slot moves."""

_MAX_STUCK: Final = 8
"""Maximum concurrent moves between groups whose last move failed, so a group without a quorum blocks no others."""

_LOOK_SECONDS: Final = 0.05
_PAUSE_SECONDS: Final = 0.5
"""Delay before a failed move is retried, since its groups may have no quorum."""
REQUEST_SECONDS: Final = 10.0
"""Timeout for one step. If a page fails, the copy of its slot restarts."""


class Mover(Listener):
    """A listener on the meta group that runs the moves while this node is its leader."""

    def __init__(self, meta: Meta, routes: Routes, fail: Callable[[BaseException], None]) -> None:
        """Create a mover that follows the local map in `meta`. `fail` is called with any fatal error."""
        self.done = 0
        """Number of moves that this node has finished."""
        self.problems: dict[int, str] = {}
        """The last error message of the stalled moves, by receiving group."""
        self._meta = meta
        self._fail = fail
        self.routes = routes
        self._task: asyncio.Task[None] | None = None
        self._moving: dict[int, asyncio.Task[None]] = {}
        self._failures: dict[int, int] = {}
        """Failed attempts by slot. Slots with fewer failures go first."""
        self._stuck: set[tuple[int, int]] = set()
        """(source, receiver) pairs with a failed move, kept until a move between them finishes."""

    def leader_started(self, term: int) -> None:
        """Begin to move slots."""
        self.problems.clear()  # another leader may have resolved them
        self._task = asyncio.create_task(self._run())
        self._task.add_done_callback(self._note_end)

    def leader_stopped(self, term: int) -> None:
        """Stop moving slots; the next leader resumes the moves."""
        self.close()

    def _note_end(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)

    def close(self) -> None:
        """Cancel all running moves."""
        for task in (self._task, *self._moving.values()):
            if task is not None:
                task.cancel()
        self._moving.clear()

    async def _run(self) -> None:
        while True:
            moves = self._meta.map.moves
            self.routes.learn(self._meta.map)
            self._failures = {slot: count for slot, count in self._failures.items() if slot in moves}
            self.problems = {to: why for to, why in self.problems.items() if to in self._meta.map.groups}
            stuck = {slot for slot, move in moves.items() if (self._meta.map.owners[slot], move.to) in self._stuck}
            for slot, move in sorted(moves.items(), key=lambda one: self._failures.get(one[0], 0)):
                if len(self._moving) >= MAX_AT_ONCE:
                    break
                if slot in self._moving or (slot in stuck and len(stuck & self._moving.keys()) >= _MAX_STUCK):
                    continue
                if not self._waits_for_slot_before(slot, move):
                    self._moving[slot] = asyncio.create_task(self._carry(slot, move, self._may_take_back(slot, move)))
            waiting = [*self._moving.values()]
            if waiting:
                await asyncio.wait(waiting, timeout=_LOOK_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            else:
                await asyncio.sleep(_LOOK_SECONDS)

    def _is_given_up(self, move: Move) -> bool:
        """Return True if the receiver is leaving, and a move to it has failed: its nodes may be lost."""
        return move.to in self.problems and self._meta.map.groups[move.to].is_leaving

    def _waits_for_slot_before(self, slot: int, move: Move) -> bool:
        """Return True if this ownerless slot cannot be taken back until the preceding slot's move has ended.

        The slot may already be running, empty, at the receiver. No client asks there, since the map never named that
        group. But a scan would continue into it from the preceding slot, so the receiver must not get that slot.
        """
        found = self._meta.map
        before = found.moves.get(slot - 1)
        return found.owners[slot] == META and self._is_given_up(move) and before is not None and before.to == move.to

    def _may_take_back(self, slot: int, move: Move) -> bool:
        owners = self._meta.map.owners
        return self._is_given_up(move) and (owners[slot] != META or slot == 0 or owners[slot - 1] != move.to)

    async def _carry(self, slot: int, move: Move, may_take_back: bool) -> None:
        def is_cancelled() -> bool:
            now = self._meta.map.moves.get(slot, move)
            return now.number == move.number and now.is_cancelled

        source = self._meta.map.owners[slot]
        try:
            carrier = Carrier(self.routes, slot, source, move)
            if not (may_take_back and await carrier.take_back()):
                await carrier.run(is_cancelled)
                self.problems.pop(move.to, None)
            self.done += 1
            self._stuck.discard((source, move.to))
        except Exception as error:  # on any error, let the other slots continue and retry this one
            self._note_failure(slot, source, move.to, error)
            await asyncio.sleep(_PAUSE_SECONDS)
        if self._moving.get(slot) is asyncio.current_task():
            del self._moving[slot]

    def _note_failure(self, slot: int, source: int, to: int, error: Exception) -> None:
        self._failures[slot] = self._failures.get(slot, 0) + 1
        self._stuck.add((source, to))
        if to not in self.problems:
            is_bug = not isinstance(error, HostError | RequestRefusedError)
            way = f"from group {source} to group {to}" if source != META else f"to group {to}"
            logger.warning("slot moves %s are stalled: %s", way, error, exc_info=is_bug)
        self.problems[to] = str(error)
