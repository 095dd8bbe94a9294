"""Carries out one move, step after step. If it is interrupted, nothing is lost, and another mover continues."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from ..meta.cluster_map import Move
from ..meta.machine import end_command
from ..shard.commands import GROUP_BYTES, Code, Order, Reply, Step
from ..shard.questions import ask_page, ask_view
from ..shard.records import Page
from ..shard.slot import View
from ..slots import META
from .checks import AT_SOURCE
from .plan import Next, is_taken_back, next_step


class Groups(Protocol):
    """Access to all groups by number; META is the meta group."""

    def propose(self, group: int, command: bytes) -> Awaitable[bytes]:
        """Propose `command` and return the reply. It may be applied despite an exception, or more than once."""
        ...

    def ask(self, group: int, question: bytes) -> Awaitable[bytes]:
        """Run the linearizable query `question` and return the answer."""
        ...


class MoveError(Exception):
    """A group gave an impossible answer, so the move waits. This is a bug: please report it."""


_STEPS: Final = {
    Next.PREPARE: Step.PREPARE,
    Next.OWN: Step.OWN,
    Next.CANCEL: Step.CANCEL,
    Next.FREEZE: Step.FREEZE,
    Next.DROP: Step.DROP,
    Next.THAW: Step.THAW,
}


class Carrier:
    """Carries out the move of one slot from the group `source`."""

    def __init__(self, groups: Groups, slot: int, source: int, move: Move) -> None:
        self._groups = groups
        self._slot = slot
        self._source = source
        self._move = move

    async def run(self, is_cancelled: Callable[[], bool]) -> None:
        """Drive the move to its end. `is_cancelled` returns whether the local map asks to undo it.

        Raises MoveError, and whatever `Groups` raises.
        """
        move, copies = self._move, 0
        target = _view(await self._groups.ask(move.to, ask_view(self._slot)))
        source = _view(await self._groups.ask(self._source, ask_view(self._slot))) if self._source != META else None
        while True:
            found = next_step(move.number, is_cancelled(), source, target, copies)
            if found in _STEPS:
                step = _STEPS[found]
                view = await self._order(step, self._data(step, source, target))
                if view == (source if step in AT_SOURCE else target):
                    raise MoveError(
                        f"expected that {step.name} changes slot {self._slot}, got {view.status.name} again"
                    )
                source, target = (view, target) if step in AT_SOURCE else (source, view)
            elif found is Next.COPY and source is not None:
                target = await self._copy(source.buckets_unlike(target))
                copies += 1
                if source.epoch < move.number:  # the source is not frozen yet, so its records keep changing
                    source = _view(await self._groups.ask(self._source, ask_view(self._slot)))
            else:
                break
        if found is not Next.OVER:
            await self._groups.propose(META, end_command(self._slot, move.number, found is Next.MOVED))

    async def take_back(self) -> bool:
        """Undo the move without contacting the receiver, which must be leaving and keeps its partial copy.

        Return False if the slot is frozen, since then only the receiver knows whether it owns the slot. Raises the same
        errors as `run`.

        The source gets a THAW with the move's number plus one. That leaves a frozen slot unchanged, and stops this move
        from ever freezing a running slot. No other move of the slot has that number, because the map change that
        cancelled this move lies between them.
        """
        number = self._move.number
        if self._source != META:
            thaw = Order(Step.THAW, self._slot, number + 1).encode()
            if not is_taken_back(number, _view(await self._groups.propose(self._source, thaw))):
                return False
        await self._groups.propose(META, end_command(self._slot, number, False))
        return True

    def _data(self, step: Step, source: View | None, target: View) -> bytes:
        """Return the payload of the order for `step`."""
        if step is Step.FREEZE:
            return self._move.to.to_bytes(GROUP_BYTES)
        return (source or target).total() if step is Step.OWN else b""

    async def _order(self, step: Step, data: bytes = b"") -> View:
        """Propose a step to the source or the receiver, and return the slot's resulting view."""
        group = self._source if step in AT_SOURCE else self._move.to
        return _view(await self._groups.propose(group, Order(step, self._slot, self._move.number, data).encode()))

    async def _copy(self, buckets: int) -> View:
        """Copy the buckets in the bitmask `buckets` to the receiver, and return the receiver's view."""
        begin = b""
        while True:
            data = _done(await self._groups.ask(self._source, ask_page(self._slot, buckets, begin)))
            target = await self._order(Step.FILL, data)
            begin = Page.decode(data).end
            if not begin:
                return target


def _view(data: bytes) -> View:
    return View.decode(_done(data))


def _done(data: bytes) -> bytes:
    reply = Reply.decode(data)
    if reply.code is not Code.DONE:
        raise MoveError(f"expected the reply DONE to a move step, got {reply.code.name}")
    return reply.data
