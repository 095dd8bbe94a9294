"""The calls that wait on this node for a change, a lock or a job. A command wakes only those that it affects."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from pyraft.blocks import Event, HistoryLostError
from pyraft.service.store.state import PartsState, Place
from pyraft.service.store.watch_feeds import Feeds

Wake = Callable[[], object]

_UNUSED_SECONDS: Final = 30.0
"""A feed is dropped when nobody has asked for it for once or twice this time. Waiters ask more often."""

_HAS_ANSWER: Final[dict[str, Callable[..., bool]]] = {
    "changes": lambda state, prefix, after: bool(state.changes(prefix, after)[1]),
    "place": lambda state, name, token: state.place(name, token) is not Place.WAITING,
    "is_due": lambda state, name, every: state.is_due(name, every),
}
"""The queries that can be waited for."""


class Waiters:
    """`state` returns the node's state as it is."""

    def __init__(self, state: Callable[[], PartsState]) -> None:
        self._state = state
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[bytes | str, dict[Wake, Callable[[], bool]]] = {}
        """By a prefix of keys, as bytes, or the name of a lock or job: whom to wake, and whether there is an answer."""
        self._touched: dict[bytes | str, None] = {}
        self._feeds = Feeds(state().keys, self._touch)
        self._attach()

    def _attach(self) -> None:
        state = self._state()
        state.on_change, state.feeds = self._on_change, self._feeds

    def follow_snapshot(self) -> None:
        """Go on with the state that has replaced the old one."""
        self._feeds.move_to(self._state().keys)
        self._attach()
        for topic in self._waiting:
            self._touch(topic)

    async def drop_unused_feeds(self) -> None:
        """Run until it is cancelled."""
        while True:
            await asyncio.sleep(_UNUSED_SECONDS)
            self._feeds.drop_unused()

    def add(self, query: str, arguments: tuple[Any, ...], wake: Wake) -> Callable[[], None] | None:
        """Call `wake` once, when a query of `PartsState` has the answer that one waits for. Return the function that
        ends the waiting; None if there is nothing to wait for.
        """
        has_answer = partial(self._has_answer, query, arguments)
        if query not in _HAS_ANSWER or has_answer():
            return None
        topic = arguments[0].encode() if query == "changes" else arguments[0]
        self._waiting.setdefault(topic, {})[wake] = has_answer
        return partial(self._remove, topic, wake)

    def wake_all(self) -> None:
        """Wake everybody: the node has stopped."""
        waiting, self._waiting = self._waiting, {}
        for waiters in waiting.values():
            for wake in waiters:
                wake()

    def _has_answer(self, query: str, arguments: tuple[Any, ...]) -> bool:
        try:
            return _HAS_ANSWER[query](self._state(), *arguments)
        except HistoryLostError:
            return True

    def _remove(self, topic: bytes | str, wake: Wake) -> None:
        if (waiters := self._waiting.get(topic)) is not None:
            waiters.pop(wake, None)
            if not waiters:
                del self._waiting[topic]

    def _on_change(self, change: Event | str) -> None:
        if isinstance(change, str):
            self._touch(change)
        else:
            self._feeds.add(change)

    def _touch(self, topic: bytes | str) -> None:
        """Look at the waiters of `topic` when the command has ended."""
        if topic in self._waiting:
            if not self._touched:
                self._loop.call_soon(self._wake_touched)
            self._touched[topic] = None

    def _wake_touched(self) -> None:
        touched, self._touched = self._touched, {}
        for topic in touched:
            for wake, has_answer in list(self._waiting.get(topic, {}).items()):
                if has_answer():
                    self._remove(topic, wake)
                    wake()
