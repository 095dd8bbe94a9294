"""Cluster: the nodes that a command may ask, of which one that serves is enough."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from enum import Enum, auto
from pathlib import Path
from types import TracebackType
from typing import Final, TypeVar

from ..client import (
    BadRequestError,
    Client,
    ForbiddenError,
    Once,
    ProtocolError,
    RefusedError,
    SessionExpiredError,
    UnauthorizedError,
    UnavailableError,
    UnknownOutcomeError,
)

T = TypeVar("T")

_ATTEMPT_SECONDS: Final = 7.0
"""A node gives up after 5, and says why."""
_LEAST_ATTEMPT_SECONDS: Final = 1.0
_PAUSE_SECONDS: Final = 0.2
_OF_THE_NODE: Final = (UnauthorizedError, ForbiddenError, BadRequestError)
"""Refusals that do not come from the log, and so say nothing about an earlier attempt."""


class Effect(Enum):
    """The effect of a request that is sent to one node after the other."""

    NONE = auto()
    """It reads, or leaves behind what does no harm."""
    ONCE = auto()
    """It has a number (`Once`), and counts once."""
    REPEATED = auto()
    """It may happen each time, which does no harm."""
    UNSAFE = auto()
    """It must not be sent again if it may have happened."""


class Cluster:
    """Asks one node after the other, for `seconds`. `urls`: those given first, and members that were met."""

    def __init__(
        self, endpoints: Sequence[str], seconds: float, *, token: str = "", authority: Path | None = None
    ) -> None:
        self.urls = dict(enumerate(endpoints))
        # A timeout of 0 asks each node once, and does not shorten the wait for its answer.
        attempt = min(max(seconds, _LEAST_ATTEMPT_SECONDS), _ATTEMPT_SECONDS) if seconds > 0 else _ATTEMPT_SECONDS
        self.client = Client(self.urls, seconds=attempt, token=token, authority=authority)
        self.has_changed = False
        """A request with an effect was done: a later failure does not mean that nothing was changed."""
        self._seconds = seconds
        self._last = 0
        """The node that has answered last."""
        self._session = 0
        """The session of all writes; 0 before the first."""
        self._writes = 0

    async def __aenter__(self) -> Cluster:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.client.__aexit__(kind, error, trace)

    async def ask(self, ask: Callable[[int], Awaitable[T]], effect: Effect = Effect.NONE) -> T:
        """Return the first answer; `ask` may come to several nodes.

        Raises UnavailableError if nobody serves, UnknownOutcomeError if one of the attempts may have an effect; all
        other errors of a node at once.
        """
        unknown: UnknownOutcomeError | None = None
        reasons: dict[int, str] = {}
        async for node in self._turns():
            try:
                answer = await ask(node)
            except UnknownOutcomeError as error:
                if isinstance(error, SessionExpiredError) or effect is Effect.UNSAFE:
                    raise
                if effect is not Effect.NONE:
                    unknown = error
                reasons[node] = str(error)
            except UnavailableError as error:
                reasons[node] = str(error)
            except (RefusedError, BadRequestError) as error:
                is_of_the_node = isinstance(error, _OF_THE_NODE)
                if unknown is not None and (effect is Effect.REPEATED or is_of_the_node):
                    raise UnknownOutcomeError(f"{unknown}; asked again: {error}") from error
                raise
            except ProtocolError as error:
                if effect is Effect.NONE:
                    raise
                raise UnknownOutcomeError(str(error)) from error
            else:
                self._last = node
                self.has_changed |= effect is not Effect.NONE
                return answer
        raise unknown or UnavailableError(self._why_nobody_serves(reasons))

    async def ask_all(self, ask: Callable[[int], Awaitable[T]]) -> dict[int, T | None]:
        """Return the answer of each member by its id; None if it does not give one."""
        said = (await self.ask(self.client.describe))["members"]
        first = -1 - len(self.urls)  # endpoints have numbers from 0 on, so members need others
        urls = {one["id"]: one["client_url"] for one in said}
        self.urls.update({first - id: url for id, url in urls.items() if url})

        async def one(id: int) -> T | None:
            if not urls[id]:
                return None
            try:
                return await ask(first - id)
            except (UnavailableError, UnknownOutcomeError):
                return None

        return dict(zip(urls, await asyncio.gather(*map(one, urls)), strict=True))

    def _why_nobody_serves(self, reasons: Mapping[int, str]) -> str:
        """Return the last reason that each node gave, with its URL."""
        named = (
            reason if self.urls[node] in reason else f"{self.urls[node]}: {reason}" for node, reason in reasons.items()
        )
        lines = list(dict.fromkeys(named))
        return lines[0] if len(lines) == 1 else "\n  ".join(["no node serves this now:", *lines])

    async def _turns(self) -> AsyncIterator[int]:
        """Yield the nodes again and again, the one that has answered last first, until the time is over."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._seconds
        while True:
            for node in sorted(self.urls, key=lambda node: node != self._last):
                yield node
            if loop.time() > deadline:
                return
            await asyncio.sleep(_PAUSE_SECONDS)

    async def write(self, write: Callable[[int, Once], Awaitable[T]]) -> T:
        """Have a write applied once, however many nodes have to be asked. Raises as `ask`."""
        if not self._session:
            self._session = await self.ask(self.client.register)
        self._writes += 1
        once = Once(self._session, self._writes)
        return await self.ask(lambda node: write(node, once), Effect.ONCE)
