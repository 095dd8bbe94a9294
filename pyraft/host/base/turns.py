"""Turns: one turn of the event loop serves all groups that have something to do.

    messages, ticks, requests, finished writes ─> turn: propose, Readys, messages, writes, applying, answers

Whatever happens marks its group and asks for a turn; many things that happen together share one. So no group has a
task, a group at rest costs nothing, and what a turn sends to a node or writes to the log leaves together. An exception
ends all groups of the host: nothing is sent or answered after it. Only an ApplyError may be confined to its group.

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
"""Readys that a turn takes at most; then those who were answered, and the network, come first."""
_ANSWERS: int = 512
"""A turn also ends once it has answered so many tasks, whose next requests then go to the disks while more is applied.
Otherwise all callers would move in step, and the CPU would be idle during each write."""
_TURN_SECONDS: Final = 0.005
"""After so long they come first as well: a node that catches up has much to apply."""
_LONG_SECONDS: Final = 0.04
_PAUSE_STEPS: Final = 8
"""After a turn that took so long, the loop takes so many steps before the next. A tick, or a message, needs several to
get through, and would wait for a slow state machine at each."""


class Group(Protocol):
    """A group that is served in turns."""

    def prepare(self) -> None:
        """Give the node what waits for it; called once in a turn if something happened."""
        ...


class Turns:
    """The groups of a host that have something to do."""

    def __init__(
        self, fail: Callable[[BaseException], None], apply_failed: Callable[[ApplyError], None] | None = None
    ) -> None:
        """Give `fail` the exception that ends the host. `apply_failed` stops a group or the host; without it, an error
        of a state machine is like any other.
        """
        self._fail = fail
        self._apply_failed = apply_failed or (lambda failure: self.fail(failure.error))
        self._loop = ReadyLoop()
        self._event_loop = asyncio.get_running_loop()  # up to Python 3.11 each question for it is a system call
        self._context = copy_context()
        """That of all turns: `apply` must not see the context variables of whoever has asked for one."""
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
        """Serve a node from now on."""
        return self._loop.add(node, storage, duties)

    def remove(self, driven: DrivenNode) -> None:
        """Serve a node no more."""
        self._loop.remove(driven)

    def watch(self, watcher: Callable[[Iterable[Group]], None]) -> None:
        """Call `watcher` in each turn with the groups that were marked for it."""
        self._watcher = watcher

    def mark(self, group: Group) -> None:
        """Give `group` a turn soon: something has happened to it."""
        self._marked[group] = None
        if not self._is_due:
            self.ask()

    def ask(self) -> None:
        """Take a turn soon."""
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
        """End all groups."""
        if not self._has_ended:
            self._has_ended = True
            self._fail(error)

    def fail_applying(self, failure: ApplyError) -> None:
        """Do what follows an exception of a state machine, outside a turn."""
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
            self.ask()  # for the other groups
            self._apply_failed(failure)
        except BaseException as error:
            self.fail(error)
            if not isinstance(error, Exception):
                raise
