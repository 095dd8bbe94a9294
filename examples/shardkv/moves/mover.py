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

MOST_AT_ONCE: Final = 32
"""Slots that are moved at the same time."""

_MOST_STUCK: Final = 8
"""Those of them between groups whose last move has failed: a group without a quorum holds up its own slots alone."""

_LOOK_SECONDS: Final = 0.05
_PAUSE_SECONDS: Final = 0.5
"""After a failure the slot waits so long: its groups may have no quorum."""
REQUEST_SECONDS: Final = 10.0
"""For so long a step is tried. If a page fails, the copy of its slot begins again."""


class Mover(Listener):
    """Listens to the meta group. It starts when this node becomes the leader, and stops when another node does."""

    def __init__(self, meta: Meta, routes: Routes, fail: Callable[[BaseException], None]) -> None:
        """Move slots as `meta` says, which is the map on this node. `fail` is given an error that ends all moves."""
        self.done = 0
        """Moves that ended here."""
        self.problems: dict[int, str] = {}
        """The reason why slots on their way to a group wait, for people; by group."""
        self._meta = meta
        self._fail = fail
        self.routes = routes
        self._task: asyncio.Task[None] | None = None
        self._moving: dict[int, asyncio.Task[None]] = {}
        self._failures: dict[int, int] = {}
        """Failed attempts by slot. Those with fewer go first."""
        self._stuck: set[tuple[int, int]] = set()
        """The source and the receiver of moves that have failed, until one between them ends."""

    def leader_started(self, term: int) -> None:
        """Begin to move slots."""
        self.problems.clear()  # another leader may have ended them
        self._task = asyncio.create_task(self._run())
        self._task.add_done_callback(self._note_end)

    def leader_stopped(self, term: int) -> None:
        """Leave the moves where they are; the next leader goes on."""
        self.close()

    def _note_end(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)

    def close(self) -> None:
        """Stop."""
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
                if len(self._moving) >= MOST_AT_ONCE:
                    break
                if slot in self._moving or (slot in stuck and len(stuck & self._moving.keys()) >= _MOST_STUCK):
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
        """Return True for a slot without an owner that cannot be taken back yet.

        It may run at the receiver, empty. No client asks there, since the map never named that group. But a scan would
        go on into it from the slot before, so the receiver must not get that one.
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
        except Exception as error:  # whatever it is, the other slots go on, and this one is tried again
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
            logger.warning("slots wait on their way %s: %s", way, error, exc_info=is_bug)
        self.problems[to] = str(error)
