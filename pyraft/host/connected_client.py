"""ConnectedClient: one client of a port for clients, with its requests under way.

    REQUESTS ─> outbox, or a read that all of a frame share ─> ANSWERS, by number, in the order in which they are ready

No request has a task or a timer here, and answers that are ready together leave in one write. A client that asks
for more than its window is not read until it has answers; one that reads nothing is given up.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from pyraft.host.base.client_number import ClientNumber
from pyraft.host.errors import (
    HostError,
    NotLeaderError,
    NotServedError,
    RemovedError,
    RequestRefusedError,
    SessionExpiredError,
)
from pyraft.host.group import Group
from pyraft.host.net.client_frames import (
    FRAME_REQUESTS,
    MAX_ANSWER_BYTES,
    MAX_WAITS,
    REQUEST_OVERHEAD,
    Ask,
    ClientKind,
    Code,
    Numbered,
    Welcome,
    decode_requests,
    encode_answers,
    encode_leader,
    encode_welcome,
)
from pyraft.host.net.connection import Connection
from pyraft.host.net.frames import (
    BATCH_BYTES,
    TEXT_BYTES,
    FrameError,
    Kind,
    encode_frame,
)
from pyraft.host.net.nodes import Refusal
from pyraft.host.net.quiet_log import QuietLog
from pyraft.host.net.refusals import encode_applied, encode_refused
from pyraft.host.options import ClientLimits
from pyraft.host.replica.requests.outbox import Pending

Query = Callable[[bytes], bytes]
"""Answers a read from the state as it is, and changes nothing. Raises ValueError if the query makes no sense."""

Check = Callable[[bytes], object]
"""Raises ValueError for a request that clients may not make."""

Hold = Callable[[bytes, Callable[[], None]], Callable[[], None] | None]
"""Takes the query of a read that may wait, and a function to call once when it is to be answered, within some seconds.
Returns a function that ends the waiting; None if the read is to be answered now. Raises as `Query`."""


class Served(NamedTuple):
    """A group at a port for clients. Without `query` it answers no reads, without `check` it takes every request."""

    group: Group
    node: int
    query: Query | None
    check: Check | None
    hold: Hold | None = None


class Port(Protocol):
    """A port as its clients see it; `pyraft.host.client_port` describes the methods."""

    limits: ClientLimits
    log: QuietLog

    def serve_reads(self, client: ConnectedClient) -> None:
        """Have the reads of `client` answered."""
        ...

    def refuse(self, connection: Connection, code: Refusal, text: str) -> None:
        """Say why a client is not served, and hang up."""
        ...


class PortUsage:
    """The clients of one port, and the bytes of their requests. Only ConnectedClient changes it."""

    def __init__(self) -> None:
        self.clients: dict[ConnectedClient, None] = {}
        self.bytes = 0


class _Request:
    """One request of a client; it waits for its own outcome (`pyraft.host.machine.Waiter`)."""

    __slots__ = ("_client", "code", "data", "is_held", "number", "pending", "release", "size")

    def __init__(self, client: ConnectedClient, number: int, data: bytes) -> None:
        self.number = number
        self.size = len(data)
        self.code: Code | None = None
        """Its outcome; None while it has none."""
        self.data = data
        """The query of a read; later the data of the answer."""
        self.pending: Pending[_Request] | None = None
        self.is_held = False
        """True for a WAIT that is outside the window."""
        self.release: Callable[[], None] | None = None
        self._client = client

    def done(self) -> bool:
        """See Waiter."""
        return self.code is not None

    def set_result(self, result: bytes, /) -> None:
        """See Waiter."""
        self.code, self.data = _bounded(result, encode_applied)
        self._client.answer(self)

    def set_exception(self, exception: Exception, /) -> None:
        """See Waiter."""
        self.code, self.data = _describe(exception)
        self._client.answer(self)


class ConnectedClient:
    """One client: its requests under way, and the answers that wait to be sent."""

    def __init__(self, port: Port, usage: PortUsage, connection: Connection, served: Served) -> None:
        """Serve a group to whoever is at the other end, and say so there."""
        self._port = port
        self._usage = usage
        self._connection = connection
        self.group, node, self._query, self._check, self._hold = served
        self._loop = asyncio.get_running_loop()
        self._requests: set[_Request] = set()
        self._bytes = 0
        self._answers: deque[_Request] = deque()
        self._reads: deque[_Request] = deque()
        """Those that are answered once somebody asks `query`."""
        self._held = 0
        self._held_bytes = 0
        self._is_due = False
        usage.clients[self] = None
        limits, longest = port.limits, self.group.options.max_request_bytes
        connection.allow(BATCH_BYTES + longest + FRAME_REQUESTS * REQUEST_OVERHEAD)
        connection.write(encode_welcome(Welcome(node, limits.requests, limits.bytes, longest)))
        connection.keep_alive(asks=False)
        connection.when_writable(self._flush)
        connection.when_ended(self._end)
        connection.deliver(self._take)

    def hang_up(self, reason: str) -> None:
        """Say why it is not served any more, and hang up. It asks another node for what has no answer."""
        self._port.refuse(self._connection, Refusal.BUSY, reason)

    # -- requests

    def _take(self, kind: int, body: bytes) -> int:
        """Take a frame; return how many requests it held."""
        if self._connection.has_ended:  # the requests were forgotten, and this one would never be
            return 1
        try:
            if kind == ClientKind.REQUESTS:
                return self._take_requests(body)
            elif kind == Kind.PING and self._connection.is_writable:
                self._connection.write(encode_frame(Kind.PONG))
        except FrameError as error:
            self._port.refuse(self._connection, Refusal.MALFORMED, str(error))
        return 1

    def _take_requests(self, body: bytes) -> int:
        if self.group.closed:  # it may be open again, as another Group
            self.hang_up(self.group.closed)
            return 1
        session, low, asked = decode_requests(body)
        reads: list[_Request] = []
        for number, kind, data in asked:
            request = _Request(self, number, data)
            self._requests.add(request)
            self._bytes += request.size
            self._usage.bytes += request.size
            if kind == Ask.READ or (kind == Ask.WAIT and self._admit_wait(request)):
                reads.append(request)
                continue
            try:
                self._begin(request, kind, ClientNumber._make((session, number, low)) if session else None)
            except (HostError, ValueError) as error:
                request.set_exception(error)
        if reads:
            self._begin_reads(reads)
        if self._is_over_window():
            self._connection.hold()
        return len(asked)

    def _admit_wait(self, request: _Request) -> bool:
        """Take a WAIT out of the window; return False if it is not held."""
        if self._hold is None or self._held >= MAX_WAITS or self._held_bytes + request.size > self._port.limits.bytes:
            return False
        request.is_held = True
        self._held += 1
        self._held_bytes += request.size
        return True

    def _begin(self, request: _Request, kind: int, client: ClientNumber | None) -> None:
        """Give a request to the group. Raises HostError, ValueError."""
        self._check_bytes(request.size)
        group = self.group
        data, request.data = request.data, b""
        if kind == Ask.PROPOSE:
            if self._check is not None:
                self._run_check(self._check, data)
            request.pending = group.begin_request(request, data, client)
        elif kind == Ask.REGISTER:
            request.pending = group.begin_registration(request)
        elif kind == Ask.WAIT:
            raise ValueError("this node holds no more reads")
        else:
            raise ValueError(f"expected a request that this node knows, got one of kind {kind}")

    def _run_check(self, check: Check, data: bytes) -> None:
        try:
            check(data)
        except (HostError, ValueError):
            raise
        except (Exception, asyncio.CancelledError) as error:  # the client's other requests go on
            self._port.log.warn(0, f"the check of a client's request has failed: {error!r}")
            raise ValueError("the check has failed; the node's log says why") from None

    def _begin_reads(self, reads: list[_Request]) -> None:
        """Have the group confirm once, for all of them, that its state is new enough."""
        try:
            self._check_bytes(sum(read.size for read in reads))
            reader = self.group.begin_read(forward=False)
        except HostError as error:
            for read in reads:
                read.set_exception(error)
            return
        reader.add_done_callback(partial(self._end_reads, reads))

    def _end_reads(self, reads: list[_Request], reader: asyncio.Future[None], may_hold: bool = True) -> None:
        error = reader.exception()
        for read in reads:
            if isinstance(error, Exception):
                read.set_exception(error)
            elif may_hold and read.is_held and read.code is None:
                self._begin_holding(read)
            else:
                self._answer_read(read)

    def _begin_holding(self, read: _Request) -> None:
        try:
            if self._hold is not None and not self.group.closed:
                read.release = self._hold(read.data, partial(self._answer_read, read))
        except ValueError as error:
            read.set_exception(error)
        except Exception as error:
            self._port.log.warn(0, f"a read of a client could not be held: {error!r}")
            read.set_exception(ValueError("the query has failed; the node's log says why"))
        else:
            if read.release is None:
                self._answer_read(read)

    def _answer_read(self, read: _Request) -> None:
        read.release = None
        if read.code is None:  # else the client is gone
            self._reads.append(read)
            self._port.serve_reads(self)

    def _check_bytes(self, own: int) -> None:
        """Raise NotServedError if the port is full, unless these `own` bytes are all that it has."""
        if self._usage.bytes > self._port.limits.all_bytes and self._usage.bytes > own:
            raise NotServedError("too many bytes are under way here", may_still_happen=False)

    def _is_over_window(self) -> bool:
        limits = self._port.limits
        count = len(self._requests) - self._held
        return count > limits.requests or (self._bytes - self._held_bytes > limits.bytes and count > 1)

    # -- answers

    def answer(self, request: _Request) -> None:
        """Send the answer with the others of this turn."""
        request.pending = None  # They refer to each other.
        self._answers.append(request)
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._flush)

    def answer_reads(self, clock: Callable[[], float], end: float) -> None:
        """Ask `query` for the answers of one frame, until the time `end` at most, and send them."""
        group: Any = self.group  # Compiled code would demand the very classes, and refuse a stand-in for the group.
        if group.driver.requests.reads.is_state_torn:
            self._defer_reads()
            return
        size = 0
        while self._reads and self._connection.is_writable:
            read = self._reads.popleft()
            read.code, read.data = self._look_up(read.data)
            self._answers.append(read)
            size += len(read.data)
            if size >= BATCH_BYTES or clock() >= end:
                break
        self._flush()

    def _defer_reads(self) -> None:
        """Let the reads wait until the state is whole again."""
        reads = list(self._reads)
        self._reads.clear()
        try:
            whole = self.group.driver.applier.wait_until_whole()
        except HostError as error:
            for read in reads:
                read.set_exception(error)
            return
        whole.add_done_callback(partial(self._end_reads, reads, may_hold=False))

    def _flush(self) -> None:
        """Send answers as long as the client reads them."""
        self._is_due = False
        while self._answers and self._connection.is_writable:
            self._connection.write(encode_answers(self._next_answers()))
        if self._reads and self._connection.is_writable:
            self._port.serve_reads(self)
        if not self._is_over_window():
            self._connection.release()

    def _next_answers(self) -> list[Numbered]:
        """Take as many answers as go into one frame."""
        taken: list[Numbered] = []
        size = freed = 0
        while self._answers and len(taken) < FRAME_REQUESTS and size < BATCH_BYTES:
            request = self._answers.popleft()
            assert request.code is not None
            taken.append(Numbered(request.number, request.code, request.data))
            self._requests.discard(request)
            size += len(request.data)
            freed += request.size
            if request.is_held:
                self._held -= 1
                self._held_bytes -= request.size
        self._bytes -= freed
        self._usage.bytes -= freed
        return taken

    def _look_up(self, query: bytes) -> tuple[Code, bytes]:
        """Have the application answer a read."""
        if self.group.closed:  # the state that was new enough may have given way to one that is being loaded
            return _describe(NotServedError(self.group.closed, may_still_happen=False))
        if self._query is None:
            return _describe(ValueError("this service answers no reads"))
        try:
            answer = self._query(query)
            if not isinstance(answer, bytes):
                raise TypeError(f"expected bytes as an answer, got {type(answer).__name__}")
            return _bounded(answer, encode_refused)
        except (NotServedError, ValueError) as error:
            return _describe(error)
        except (Exception, asyncio.CancelledError) as error:  # bytes of a stranger must not end the node
            self._port.log.warn(0, f"a query of a client has failed: {error!r}")
            return _describe(ValueError("the query has failed; the node's log says why"))

    def _end(self, reason: Exception) -> None:
        """Forget the requests: nobody waits for the answers any more."""
        if isinstance(reason, FrameError):
            self._port.log.warn(0, f"a client was given up: {reason}")
        self._usage.clients.pop(self, None)
        self._usage.bytes -= self._bytes
        self._bytes = 0
        for request in self._requests:
            if request.pending is not None:
                self.group.forget_request(request.pending)
                request.pending = None
            if request.code is None:
                request.code = Code.UNKNOWN
            if request.release is not None:
                request.release()
        self._requests.clear()
        self._reads.clear()
        self._answers.clear()


def _bounded(answer: bytes, encode: Callable[[Exception], tuple[Code, bytes]]) -> tuple[Code, bytes]:
    """Return an answer, or the refusal of one that is too long: another attempt would get the same."""
    if len(answer) > MAX_ANSWER_BYTES:
        return encode(RequestRefusedError("too_long", f"{len(answer)} bytes; the limit is {MAX_ANSWER_BYTES}"))
    return Code.DONE, answer


def _describe(error: Exception) -> tuple[Code, bytes]:
    """Return the answer that tells a client of `error`."""
    if isinstance(error, NotLeaderError):
        return Code.NOT_LEADER, encode_leader(error.leader, error.client_address)
    if isinstance(error, RemovedError):
        return Code.NOT_LEADER, encode_leader(0, "")
    if isinstance(error, NotServedError):
        code = Code.UNKNOWN if error.may_still_happen else Code.NOT_SERVED
    elif isinstance(error, SessionExpiredError):
        code = Code.SESSION_EXPIRED
    else:
        return encode_refused(error)
    return code, str(error).encode(errors="replace")[:TEXT_BYTES]
