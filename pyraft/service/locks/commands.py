"""Sends the commands of locks and jobs, with metadata for operators if the cluster supports it.

A client does not know the protocol version. It tries the command of version 2, which a leader at version 1 refuses
without logging it. The client then uses the commands of version 1, and tries again after a growing delay.
`pyraft.service.store.lock_metadata` stores the metadata.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from pyraft.blocks import now
from pyraft.host import VersionError
from pyraft.service.calls.callers import Caller
from pyraft.service.calls.environment import CLIENT_NAME, WALL_CLOCK
from pyraft.service.store.lock_metadata import ERROR_CHARACTERS, Ending
from pyraft.service.store.state import PartsState, Place
from pyraft.user_input import printable

T = TypeVar("T")

_FIRST_PAUSE: Final = 10.0
_LONGEST_PAUSE: Final = 600.0


class Outcome:
    """How a job run ended. Only the first reported outcome is kept."""

    def __init__(self) -> None:
        self.ending = Ending.UNTOLD
        self.error = ""
        self.ended_at = 0
        """The time of day at which the outcome was first sent, so that retries do not make the run look longer."""

    def tell(self, error: BaseException | None) -> None:
        """Record the exception that ended the run, or None for success."""
        if self.ending is not Ending.UNTOLD:
            return
        if isinstance(error, Exception):
            self.ending, self.error = Ending.FAILED, _text_of(error)
        else:
            self.ending = Ending.DONE if error is None else Ending.CANCELLED


def _text_of(error: Exception) -> str:
    try:
        text = str(error)
    except Exception:  # the lock must still be released
        text = ""
    return printable(type(error).__name__ + (text and f": {text}"), ERROR_CHARACTERS)


def _time_of_day() -> int:
    return max(0, int(WALL_CLOCK.get()() * 1000))


class NotingCalls:
    """Sends lock and job commands, with operator metadata if the protocol version allows. Raises as `Caller.call`."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._try_at = -math.inf
        self._pause = _FIRST_PAUSE

    async def enqueue(self, name: str, ttl: int, waits: bool) -> tuple[int, Place]:
        """Request the lock `name`; return the token and its place in the queue."""
        call, who = self._caller.call, self._who()
        return await self._either(
            lambda: call(PartsState.enqueue_as, name, ttl, waits, who),
            lambda: call(PartsState.enqueue, name, ttl, waits),
        )

    async def claim(self, name: str, token: int, every: int, term: int) -> int:
        """Claim a job's next run; return its number, or 0. On a node, a nonzero `term` limits the claim to that
        term.
        """
        call, node = self._caller.call, self._caller.local
        if term and node is not None:
            return await self._either(
                lambda: node.call_in_term(term, PartsState.claim_at, name, token, every, _time_of_day()),
                lambda: node.call_in_term(term, PartsState.claim, name, token, every),
            )
        return await self._either(
            lambda: call(PartsState.claim_at, name, token, every, _time_of_day()),
            lambda: call(PartsState.claim, name, token, every),
        )

    async def release(self, name: str, token: int, outcome: Outcome | None) -> None:
        """Release a lock's token. `outcome` is the result of the job run that held it, if any."""
        call = self._caller.call
        if outcome is None or outcome.ending is Ending.UNTOLD:
            await call(PartsState.release, name, token)
        else:
            outcome.ended_at = outcome.ended_at or _time_of_day()
            await self._either(
                lambda: call(PartsState.end_turn, name, token, outcome.ended_at, outcome.ending, outcome.error),
                lambda: call(PartsState.release, name, token),
                may_try=False,
            )

    def _who(self) -> str:
        if (node := self._caller.local) is not None:
            return f"node {node.id}"
        return CLIENT_NAME.get()()

    async def _either(
        self, noted: Callable[[], Awaitable[T]], plain: Callable[[], Awaitable[T]], *, may_try: bool = True
    ) -> T:
        node = self._caller.local
        is_expected = self._try_at == -math.inf or (node is not None and node.level > 1)
        if is_expected or (may_try and now() >= self._try_at):
            try:
                result = await noted()
            except VersionError:
                if now() >= self._try_at:  # concurrent refusals increase the back-off only once
                    self._try_at, self._pause = now() + self._pause, min(2 * self._pause, _LONGEST_PAUSE)
            else:
                self._try_at, self._pause = -math.inf, _FIRST_PAUSE
                return result
        return await plain()
