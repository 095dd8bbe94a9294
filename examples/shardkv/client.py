"""ShardClient: PUT, GET, DELETE, ADD, APPEND and SCAN. It finds the group of each key, also while slots move.

    key ─> slot ─> the group that owns it, by the cached map ─> done
              └── another group owns it: ask there; it is moving: ask again until it has arrived

Each write is applied once, even if it is sent several times or to several groups. It belongs to a session in its slot,
and the session moves with the slot.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from pyraft.host import NotServedError, RequestRefusedError, SessionExpiredError

from .routes import Routes
from .shard.commands import Code, Kind, Operation, Reply
from .shard.machine import Found
from .shard.operations import MAX_KEY_BYTES, MAX_VALUE_BYTES
from .shard.questions import ask_scan, ask_value, decode_found
from .shard.sessions import MAX_REPLIES
from .slots import META, slot_of

_NONCE_BYTES: Final = 16
_FIRST_DELAY_SECONDS: Final = 0.002
_LAST_DELAY_SECONDS: Final = 0.1
_MAP_CHECK_SECONDS: Final = 0.25
"""Wait before checking that an unresponsive group is still in the map. Doubles after each check."""


class KeyValueError(Exception):
    """The store refused an operation. A retry would also be refused unless the store changes."""


class NoSpaceError(KeyValueError):
    """The leader refused a write because its disk or the group is full. Free some space, then retry."""


@dataclass(eq=False)
class _Session:
    """A client session in one slot. `waiting` holds its pending requests by ascending number."""

    number: int
    last: int = 0
    waiting: dict[int, asyncio.Future[None]] = field(default_factory=dict)

    async def begin(self, deadline: float) -> int:
        """Allocate the next request number.

        The slot keeps only MAX_REPLIES replies, so this may wait for the oldest request to finish. Raises
        NotServedError if it has not finished by `deadline`.
        """
        loop = asyncio.get_running_loop()
        while self.waiting and self.last + 1 - next(iter(self.waiting)) >= MAX_REPLIES:
            if loop.time() >= deadline:
                raise NotServedError("earlier writes to the slot have no answer yet", may_still_happen=False)
            await asyncio.wait([next(iter(self.waiting.values()))], timeout=deadline - loop.time())
        self.last += 1
        self.waiting[self.last] = asyncio.get_running_loop().create_future()
        return self.last

    def end(self, number: int) -> None:
        """Mark request `number` as finished."""
        self.waiting.pop(number).set_result(None)


class ShardClient:
    """A client of the whole store. All methods raise NotServedError if there is no answer in time; `may_still_happen`
    says whether a write may have been applied.
    """

    def __init__(self, routes: Routes, seconds: float = 30.0) -> None:
        """Create a client that retries each request for up to `seconds`."""
        self.refusals = 0
        """Number of refusals because a slot was in another group or moving. One request can count several times."""
        self._routes = routes
        self._seconds = seconds
        self._session_seconds = seconds
        """Timeout for opening a session. Separate from `_seconds`, since writes with different timeouts share it."""
        self._places: dict[int, int] = {}
        """Slot owners learned from redirects, which override the map."""
        self._sessions: dict[int, asyncio.Future[_Session]] = {}

    async def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`; None if there is none."""
        reply = await self._ask(slot_of(key), ask_value(key))
        return reply.data if reply.code is Code.DONE else None

    async def put(self, key: bytes, value: bytes) -> None:
        """Write a value. Raises KeyValueError if it is too long."""
        await self.write(Kind.PUT, key, value)

    async def delete(self, key: bytes) -> bool:
        """Delete a key; return False if there was none."""
        return await self.write(Kind.DELETE, key) == b"1"

    async def add(self, key: bytes, amount: int) -> int:
        """Add to the number at `key` and return the sum. Raises KeyValueError if the value is not a number."""
        return int(await self.write(Kind.ADD, key, b"%d" % amount))

    async def append(self, key: bytes, value: bytes) -> int:
        """Append to the value at `key`; return its length. Raises KeyValueError if it is too long."""
        return int(await self.write(Kind.APPEND, key, value))

    async def scan(self, prefix: bytes = b"", slot: int = 0, key: bytes = b"", count: int = 100) -> Found:
        """Return up to `count` pairs whose keys begin with `prefix`, and the position at which to continue.

        The scan starts at `key` in `slot`, and is ordered by slot, then key. The position stays valid while slots move.
        The pairs that one call returns from one slot are consistent with each other, but not with the rest of the
        store.
        """
        return decode_found((await self._ask(slot, ask_scan(slot, key, prefix, count))).data)

    async def pairs(self, prefix: bytes = b"") -> AsyncIterator[tuple[bytes, bytes]]:
        """Return all pairs whose keys begin with `prefix`, as `scan` does."""
        slot, key = 0, b""
        while slot < len(self._routes.map.owners):
            found = await self.scan(prefix, slot, key, 1000)
            for pair in found.pairs:
                yield pair
            slot, key = found.slot, found.key

    async def _ask(self, slot: int, question: bytes) -> Reply:
        """Send a query to the group that owns `slot`, and return its reply."""
        try:
            reply, _ = await self._find(slot, lambda group: self._routes.ask(group, question))
        except NotServedError as error:
            raise NotServedError(error.reason, may_still_happen=False) from None
        return reply

    def within(self, seconds: float) -> ShardClient:
        """Return a copy of this client that shares its sessions and has a request timeout of `seconds`."""
        other = copy(self)
        other._seconds = seconds
        return other

    # -- writes

    async def send(self, operation: Operation) -> bytes:
        """Send an operation that carries its own session, or opens one, and return the reply's data.

        The operation may be resent, even by another client. Raises KeyValueError.
        """
        if operation.kind is Kind.OPEN:
            operation = operation._replace(argument=secrets.token_bytes(_NONCE_BYTES))
        try:
            reply, _ = await self._find(slot_of(operation.key), partial(self._propose, operation.encode()))
        except (NotServedError, NoSpaceError) as error:
            if not operation.session:
                raise
            reason = error.reason if isinstance(error, NotServedError) else str(error)
            raise NotServedError(reason, may_still_happen=True) from None  # an earlier attempt may have been applied
        if reply.code in (Code.SESSION_EXPIRED, Code.REPLY_FORGOTTEN):
            raise NotServedError(f"an earlier attempt may have been done: {reply.code.name}", may_still_happen=True)
        if reply.code is not Code.DONE:
            raise _refused(operation.kind, operation.key, reply.code)
        return reply.data

    async def write(self, kind: Kind, key: bytes, argument: bytes = b"") -> bytes:
        """Apply an operation once; return the data of the reply. Raises KeyValueError."""
        slot, deadline = slot_of(key), self._deadline()
        while True:
            opening = self._open_session(slot, key)
            session = await self._wait_for(opening, deadline)
            number = await session.begin(deadline)
            operation = Operation(kind, key, argument, session.number, number, next(iter(session.waiting)))
            try:
                reply, is_doubtful = await self._find(slot, partial(self._propose, operation.encode()), deadline)
            finally:
                session.end(number)
            if reply.code is Code.DONE:
                return reply.data
            if reply.code is not Code.SESSION_EXPIRED:
                raise _refused(kind, key, reply.code)
            self._forget_session(slot, opening)
            if is_doubtful:
                raise NotServedError("the session was forgotten before the reply came", may_still_happen=True)

    def _propose(self, command: bytes, group: int) -> Awaitable[bytes]:
        return self._routes.propose(group, command)

    def _open_session(self, slot: int, key: bytes) -> asyncio.Future[_Session]:
        """Return a future for this client's session in `slot`, opening a session if needed."""
        if slot not in self._sessions:
            opening = self._sessions[slot] = asyncio.ensure_future(self._open(key))
            opening.add_done_callback(partial(self._note_opened, slot))
        return self._sessions[slot]

    async def _wait_for(self, opening: asyncio.Future[_Session], deadline: float) -> _Session:
        """Wait for a session to open. Raises NotServedError, in which case the write was never sent."""
        seconds = max(0.0, deadline - asyncio.get_running_loop().time())
        try:
            if opening.done() or (await asyncio.wait([opening], timeout=seconds))[0]:
                return opening.result()
            reason = f"no session was opened in {round(self._seconds, 2)} s"
        except NotServedError as error:
            reason = error.reason
            error.__traceback__ = None  # `opening` holds the error, so its traceback would form a reference cycle.
        raise NotServedError(reason, may_still_happen=False)

    def _note_opened(self, slot: int, opening: asyncio.Future[_Session]) -> None:
        """Drop a session that failed to open, even if no write awaits it, so that the next write retries."""
        if opening.cancelled() or opening.exception() is not None:
            self._forget_session(slot, opening)

    def _forget_session(self, slot: int, opening: asyncio.Future[_Session]) -> None:
        """Drop the session `opening`, unless another write has already replaced it."""
        if self._sessions.get(slot) is opening:
            del self._sessions[slot]

    async def _open(self, key: bytes) -> _Session:
        return _Session(int(await self.within(self._session_seconds).send(Operation(Kind.OPEN, key))))

    # -- the group that has the slot

    def _deadline(self) -> float:
        """Return the deadline for a request that starts now, on the event loop's clock."""
        return asyncio.get_running_loop().time() + self._seconds

    async def _find(
        self, slot: int, send: Callable[[int], Awaitable[bytes]], deadline: float | None = None
    ) -> tuple[Reply, bool]:
        """Send a request, following redirects until the slot's owner answers.

        Return the reply and whether an earlier attempt may have taken effect. Raises NotServedError.
        """
        loop = asyncio.get_running_loop()
        deadline = self._deadline() if deadline is None else deadline
        delay, is_doubtful = 0.0, False
        gone: set[int] = set()
        """Groups that have handed the slot over. A map that names one of them as owner is stale."""
        while True:
            group = self._places.get(slot, self._routes.map.owners[slot])
            try:
                reply = await self._send(group, send, deadline)
                if not self._is_elsewhere(slot, reply):
                    return reply, is_doubtful
                problem = f"slot {slot}: group {group} says {reply.code.name}"
                if group == META:
                    problem = f"slot {slot} belongs to no group yet: add one, with `shardkv ctl join NODE,NODE,NODE`"
                if reply.code is Code.MOVED:
                    gone.add(group)
                owner = self._routes.map.owners[slot]
                is_known = slot in self._places or (
                    reply.code is Code.IMPORTING and owner != group and owner not in gone
                )
            except (NotServedError, SessionExpiredError) as error:
                is_doubtful |= not isinstance(error, NotServedError) or error.may_still_happen
                problem, is_known = str(error), False
            except ValueError as error:
                if is_doubtful:
                    raise NotServedError(
                        f"an earlier attempt may have been done; {error}", may_still_happen=True
                    ) from None
                if isinstance(error, RequestRefusedError) and error.code == "no_space":
                    raise NoSpaceError(f"no space: {error.reason}") from None
                raise
            if loop.time() + delay > deadline:
                raise NotServedError(
                    f"not served in {round(self._seconds, 2)} s; {problem}", may_still_happen=is_doubtful
                )
            if not is_known:
                self._places.pop(slot, None)
                await self._refresh(deadline)
            await asyncio.sleep(delay)
            delay = min(_LAST_DELAY_SECONDS, max(_FIRST_DELAY_SECONDS, 1.5 * delay))

    async def _send(self, group: int, send: Callable[[int], Awaitable[bytes]], deadline: float) -> Reply:
        """Send a request to a group. Raises NotServedError at `deadline`, or if the group has left the map."""
        if group == META:
            return Reply(Code.NOT_HERE)
        loop = asyncio.get_running_loop()
        request = asyncio.ensure_future(send(group))
        check_after = _MAP_CHECK_SECONDS
        looking: asyncio.Future[None] | None = None
        try:
            while not (await asyncio.wait([request], timeout=min(check_after, deadline - loop.time())))[0]:
                check_after *= 2
                if loop.time() >= deadline:
                    raise NotServedError(f"group {group} has not answered", may_still_happen=True)
                looking = asyncio.ensure_future(self._refresh(deadline))
                await asyncio.wait([request, looking], return_when=asyncio.FIRST_COMPLETED)
                if group not in self._routes.map.groups and not request.done():
                    raise NotServedError(f"group {group} has ended", may_still_happen=True)
            return Reply.decode(request.result())
        finally:
            request.cancel()
            if looking is not None:
                looking.cancel()
            del request  # It holds the error, whose traceback holds this frame: a reference cycle.

    def _is_elsewhere(self, slot: int, reply: Reply) -> bool:
        """Return True if `reply` says that the group does not serve the slot, and record any redirect.

        While a group is importing a slot, the previous owner may still serve it.
        """
        if reply.code in (Code.MOVED, Code.MIGRATING):
            self._places[slot] = int.from_bytes(reply.data)
        elif reply.code in (Code.NOT_HERE, Code.IMPORTING):
            self._places.pop(slot, None)
        else:
            return False
        self.refusals += 1
        return True

    async def _refresh(self, deadline: float) -> None:
        """Refresh the map; keep the cached map if there is no answer."""
        with suppress(NotServedError, TimeoutError):
            async with asyncio.timeout_at(deadline):
                await self._routes.refresh()


def _refused(kind: Kind, key: bytes, code: Code) -> KeyValueError:
    text = f"{kind.name} {key[:60]!a}: {code.name}"
    if code is Code.TOO_LARGE:
        text += ", the key or the value is too long, or its group is full and needs fewer slots"
        text += f"; the limits are {MAX_KEY_BYTES} bytes for a key and {MAX_VALUE_BYTES} bytes for a value"
    return KeyValueError(text)
