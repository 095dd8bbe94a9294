"""Schedules a host's groups in turns. A turn is one event loop callback that serves all groups with pending work.

    messages, ticks, requests, finished writes ─> turn: propose, Readys, messages, writes, applying, answers

Each event marks its group and schedules a turn, and simultaneous events share one turn. So groups need no tasks, a
quiesced group costs nothing, and a turn's messages to a node and its log writes are batched. An exception stops all
groups of the host: nothing is sent or answered after it. Only an ApplyError may be confined to its group.

Source: pyraft.ReadyLoop.
"""

from __future__ import annotations

import asyncio
import decimal
from collections.abc import Callable, Iterable
from contextvars import copy_context
from typing import Final, Protocol

from pyraft import DrivenNode, Duties, NodeProxy, RawNode, ReadyLoop, WritableStorage
from pyraft.host.base.apply_queue import ApplyQueue
from pyraft.host.errors import ApplyError

_READYS: int = 256
"""The maximum number of Readys per turn, after which answered callers and network I/O get to run."""
_ANSWERS: int = 512
"""A turn also ends after answering this many callers, so that their next requests are written while more is applied.
Otherwise all callers would move in lockstep, and the CPU would be idle during each write.
"""
_TURN_SECONDS: Final = 0.005
"""A turn also ends after this many seconds, since a node that is catching up has much to apply."""
_LONG_SECONDS: Final = 0.04
_PAUSE_STEPS: Final = 8
"""After a turn of _LONG_SECONDS or more, let the event loop iterate _PAUSE_STEPS times. A tick or a message needs
several iterations, and would otherwise wait for a slow state machine at each.
"""


class Group(Protocol):
    """The interface of a group that the `Scheduler` serves."""

    def prepare(self) -> None:
        """Pass pending input to the Raft node. Called once per turn if the group was marked."""
        ...


class Scheduler:
    """Schedules the groups of a host: each turn is one event loop callback that serves those with pending work."""

    def __init__(
        self, fail: Callable[[BaseException], None], apply_failed: Callable[[ApplyError], None] | None = None
    ) -> None:
        """`fail` receives the exception that stops the host. `apply_failed` handles a state machine's error by stopping
        its group or the host; by default, such an error also goes to `fail`.
        """
        self._fail = fail
        self._apply_failed = apply_failed or (lambda failure: self.fail(failure.error))
        self._loop = ReadyLoop()
        self._event_loop = asyncio.get_running_loop()  # cached: up to Python 3.11, each lookup is a system call
        self._context = copy_context()
        """The context in which all turns run, so that `apply` cannot see a caller's context variables."""
        self._context.run(decimal.setcontext, decimal.getcontext().copy())
        self._marked: dict[Group, None] = {}
        self._watcher: Callable[[Iterable[Group]], None] | None = None
        self._is_due = False
        self._has_ended = False
        self._pause_steps = 0
        self._has_more = False
        self._answers = 0
        self.applying = ApplyQueue()

    @property
    def is_due(self) -> bool:
        """True if there may be work left for another turn."""
        return self._is_due

    def add(self, node: RawNode | NodeProxy, storage: WritableStorage, duties: Duties) -> DrivenNode:
        """Start processing the Readys of a Raft node."""
        return self._loop.add(node, storage, duties)

    def remove(self, driven: DrivenNode) -> None:
        """Stop processing the Readys of a Raft node."""
        self._loop.remove(driven)

    def watch(self, watcher: Callable[[Iterable[Group]], None]) -> None:
        """Call `watcher` in each turn with the groups that were marked for it."""
        self._watcher = watcher

    def mark(self, group: Group) -> None:
        """Mark `group` as having pending work, and schedule a turn."""
        self._marked[group] = None
        if not self._is_due:
            self.ask()

    def ask(self) -> None:
        """Schedule a turn, unless one is already scheduled."""
        if not self._is_due and not self._has_ended:
            self._event_loop.call_soon(self._turn, context=self._context)
            self._is_due = True

    def note_answers(self, count: int) -> None:
        """Count tasks that were answered in this turn."""
        self._answers += count

    def stop(self) -> None:
        """Take no more turns."""
        self._has_ended = True

    def fail(self, error: BaseException) -> None:
        """Stop scheduling turns, and fail the host with `error`."""
        if not self._has_ended:
            self._has_ended = True
            self._fail(error)

    def fail_applying(self, failure: ApplyError) -> None:
        """Handle a state machine's exception that was raised outside a turn."""
        self._apply_failed(failure)

    def _turn(self) -> None:
        if self._pause_steps:
            self._pause_steps -= 1
            self._event_loop.call_soon(self._turn, context=self._context)
            return
        self._is_due = False
        if self._has_ended:
            return
        try:
            self.applying.begin_turn(was_idle=not self._has_more)
            marked, self._marked = self._marked, {}
            if self._watcher is not None:
                self._watcher(marked)
            for group in marked:
                group.prepare()
            clock = self._event_loop.time
            began = clock()
            self._answers = 0
            for _ in range(_READYS):
                has_more = self._loop.run(1)
                seconds = clock() - began
                if not has_more or seconds >= _TURN_SECONDS or self._answers >= _ANSWERS:
                    break
            if seconds >= _LONG_SECONDS:
                self._pause_steps = _PAUSE_STEPS
            self._has_more = has_more
            if has_more or self.applying.waiting:
                self.ask()
        except ApplyError as failure:
            self.ask()  # the other groups still need their turn
            self._apply_failed(failure)
        except BaseException as error:
            self.fail(error)
            if not isinstance(error, Exception):
                raise
