"""Failover: sends a request to each node in turn until one serves it, and says what a failure may have done."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from itertools import cycle
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self, TypeVar
from urllib.parse import urlsplit

from pyraft.user_input import quoted, typed_list

from .checks import as_seconds
from .client import Client
from .errors import (
    BadRequestError,
    ForbiddenError,
    ProtocolError,
    RefusedError,
    SessionExpiredError,
    UnauthorizedError,
    UnavailableError,
    UnknownOutcomeError,
)
from .sessions import WINDOW, Sessions
from .values import Once

T = TypeVar("T")

DEFAULT_ENDPOINT: Final = "http://127.0.0.1:9121"

_ATTEMPT_SECONDS: Final = 7.0
"""Maximum timeout per attempt. Longer than a node's own 5 s, so that the node's error message arrives first."""
_MIN_ATTEMPT_SECONDS: Final = 1.0
PAUSE_SECONDS: Final = 0.2
_SESSIONS_A_WRITE: Final = 5
_OF_THE_NODE: Final = (UnauthorizedError, ForbiddenError, BadRequestError)
"""Refusals that do not come from the log, and so say nothing about an earlier attempt."""


class Effect(Enum):
    """A request's side effects, which decide whether it may be retried on another node."""

    NONE = auto()
    """The request only reads, or has harmless side effects."""
    ONCE = auto()
    """The request is numbered (`Once`), so it is applied only once."""
    REPEATED = auto()
    """Each attempt may take effect, but repeating it is harmless."""
    UNSAFE = auto()
    """The request must not be retried once it may have taken effect."""


def endpoint_url(text: str, has_authority: bool = False) -> str:
    """Normalize and validate a node's URL. With a CA, the default scheme is https. Raises ValueError."""
    scheme, _, rest = text.rpartition("://")
    url = f"{scheme.lower() or ('https' if has_authority else 'http')}://{rest}".rstrip("/")
    with suppress(ValueError):
        parts = urlsplit(url)
        is_plain = url.isprintable() and not {" ", "?", "#", "@"} & {*url}
        if is_plain and parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            return url
    raise ValueError(f"expected URLs such as {DEFAULT_ENDPOINT} with commas between them, got {quoted(text)}")


class Failover:
    """Retries requests across nodes until `seconds` have passed.

    `urls` holds the endpoints, numbered from 0, and then the discovered members, each under its negated id.
    """

    def __init__(
        self, endpoints: Sequence[str], seconds: float = 20.0, *, token: str = "", authority: Path | None = None
    ) -> None:
        """`endpoints` may also be one text with commas. With the CA file `authority`, their default scheme is https.

        Raises ValueError for an invalid endpoint, and OSError if that file cannot be read.
        """
        seconds = as_seconds("the timeout", seconds)
        given = typed_list(endpoints if isinstance(endpoints, str) else ",".join(endpoints))
        if not given:
            raise ValueError(f"expected a list of endpoints, such as [{DEFAULT_ENDPOINT!r}]")
        self.endpoints = [endpoint_url(one, authority is not None) for one in given]
        self.urls = dict(enumerate(self.endpoints))
        # A timeout of 0 asks each node once, and does not shorten the wait for its answer.
        attempt = min(max(seconds, _MIN_ATTEMPT_SECONDS), _ATTEMPT_SECONDS) if seconds > 0 else _ATTEMPT_SECONDS
        self.client = Client(self.urls, seconds=attempt, token=token, authority=authority)
        self.described: dict[str, Any] = {}
        """The status of the node from which `ask_all` last took the members."""
        self.has_changed = False
        """True once a modifying request has succeeded, so a later failure cannot report "nothing changed"."""
        self._has_answered = False
        self._seconds = seconds
        self._last = 0
        """The node that has answered last."""
        self._sessions = Sessions(lambda: self.ask(self.client.register))
        self._readers = (asyncio.Semaphore(WINDOW), asyncio.Semaphore(WINDOW))
        """Stale reads have their own turns, because they are served while the others wait for a quorum."""
        self._gave_up = (0.0, "")
        """When a request last ran out of time, and why."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.client.__aexit__(kind, error, trace)

    async def ask(self, ask: Callable[[int], Awaitable[T]], effect: Effect = Effect.NONE) -> T:
        """Call `ask` for one node after another, and return the first answer.

        Raises UnavailableError if no node serves, or UnknownOutcomeError if an attempt may have taken effect. Any other
        error from a node is raised immediately.
        """
        unknown: UnknownOutcomeError | None = None
        reasons: dict[int, str] = {}
        for node in self._turns():
            if node is None:
                await asyncio.sleep(PAUSE_SECONDS)
                continue
            try:
                answer = await ask(node)
            except UnknownOutcomeError as error:
                if isinstance(error, SessionExpiredError) and unknown is not None:
                    raise UnknownOutcomeError(f"{unknown}; asked again: {error}") from error
                if isinstance(error, SessionExpiredError) or effect is Effect.UNSAFE:
                    raise
                if effect is not Effect.NONE:
                    unknown = error
                reasons[node] = str(error)
            except UnavailableError as error:
                reasons[node] = str(error)
            except RefusedError as error:
                is_of_the_node = isinstance(error, _OF_THE_NODE)
                if unknown is not None and (effect is Effect.REPEATED or is_of_the_node):
                    raise UnknownOutcomeError(f"{unknown}; asked again: {error}") from error
                raise
            except ProtocolError as error:
                if effect is Effect.NONE:
                    raise
                raise UnknownOutcomeError(str(error)) from error
            else:
                self._last, self._has_answered = node, True
                self.has_changed |= effect is not Effect.NONE
                return answer
        self._gave_up = (asyncio.get_running_loop().time(), self._why_nobody_serves(reasons))
        raise unknown or UnavailableError(self._gave_up[1])

    async def ask_in_time(self, ask: Callable[[int], Awaitable[T]], seconds: float) -> T:
        """Return the first answer to a harmless request, however long that takes.

        Within `seconds` all nodes are asked, one after another, and then again. No attempt is cut short, since the
        store may be slow. A refusal of the token is raised once every node has refused it.
        """
        attempts: dict[asyncio.Future[T], int] = {}
        order, refusing = cycle(self._in_order()), set()
        try:
            while True:
                node = next(order)
                attempts[asyncio.ensure_future(ask(node))] = node
                await asyncio.wait(attempts, timeout=seconds / len(self.urls), return_when=asyncio.FIRST_COMPLETED)
                for attempt in (ended := [one for one in attempts if one.done()]):
                    node, error = attempts.pop(attempt), attempt.exception()
                    if isinstance(error, UnauthorizedError | ForbiddenError):
                        refusing.add(node)
                        if len(refusing) < len(self.urls):
                            continue
                    if not isinstance(error, UnavailableError | UnknownOutcomeError | ProtocolError):
                        self._last = node
                        return attempt.result()
                if ended:
                    await asyncio.sleep(min(PAUSE_SECONDS, seconds) / len(self.urls))
        finally:
            for attempt in attempts:
                attempt.cancel()

    def _in_order(self) -> list[int]:
        return sorted(self.urls, key=lambda node: node != self._last)

    def prefer(self, node: int) -> None:
        """Let the next `ask` begin with `node`."""
        self._last = node

    def avoid(self, node: int) -> None:
        """Let the next `ask` begin with the node after `node`."""
        nodes = list(self.urls)
        self._last = nodes[(nodes.index(node) + 1) % len(nodes)]

    async def ask_all(self, ask: Callable[[int], Awaitable[T]]) -> dict[int, T | None]:
        """Call `ask` for every member; return the answers by member id, with None for no answer."""
        self.described = await self.ask(self.client.describe)
        urls = {one["id"]: one["client_url"] for one in self.described["members"]}
        self.urls.update({-id: url for id, url in urls.items() if url})

        async def one(id: int) -> T | None:
            if not urls[id]:
                return None
            try:
                return await ask(-id)
            except (UnavailableError, UnknownOutcomeError):
                return None

        return dict(zip(urls, await asyncio.gather(*map(one, urls)), strict=True))

    async def snapshot_all(self) -> dict[int, int | None]:
        """Have every member make a snapshot; return the indexes by member id, with None for no answer."""
        return await self.ask_all(lambda node: self.client.snapshot(node, member=-node))

    def _why_nobody_serves(self, reasons: Mapping[int, str]) -> str:
        """Return the last reason that each node gave, with its URL."""
        named = (
            reason if self.urls[node] in reason else f"{self.urls[node]}: {reason}" for node, reason in reasons.items()
        )
        lines = list(dict.fromkeys(named))
        return lines[0] if len(lines) == 1 else "\n  ".join(["no node serves this now:", *lines])

    def _turns(self) -> Iterator[int | None]:
        """Yield the nodes in rounds until the time is up, with None for a pause. The last to answer comes first."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._seconds
        yield from self._in_order()
        while clock() <= deadline:
            yield None
            yield from self._in_order()

    async def read(self, ask: Callable[[int], Awaitable[T]], *, is_stale: bool = False) -> T:
        """Like `ask`, but wait in turn as a write does, because each running request takes a connection."""
        check = self._patience()
        async with self._readers[is_stale]:
            check()
            return await self.ask(ask)

    def _patience(self) -> Callable[[], None]:
        """Return a function that raises UnavailableError if a request has given up since `seconds` from now."""
        deadline = asyncio.get_running_loop().time() + self._seconds

        def check() -> None:
            if self._gave_up[0] > deadline:
                raise UnavailableError(self._gave_up[1])

        return check

    async def write(self, write: Callable[[int, Once], Awaitable[T]]) -> T:
        """Apply a write exactly once, even if it is retried on several nodes. Raises the same errors as `ask`.

        Its time begins when it is first sent. Until then, it gives up only if the writes before it do.
        """
        check = self._patience()

        async def attempt(once: Once, node: int) -> T:
            try:
                return await write(node, once)
            except SessionExpiredError:
                self._sessions.forget(once.session)
                raise

        for _ in range(_SESSIONS_A_WRITE):
            async with self._sessions.number(check) as once:
                with suppress(SessionExpiredError):  # No attempt has been applied, or the outcome would be unknown.
                    return await self.ask(partial(attempt, once), Effect.ONCE)
        raise UnavailableError("each new session has expired before its first write: the store has too many clients")
