"""ConnectedClient: the server side of one connection to a client port, with the client's requests in flight.

    REQUESTS ─> outbox, or one shared read for all reads of a frame ─> ANSWERS, numbered, in order of completion

Requests have no task or timer of their own, and answers that are ready together are sent in one write. If a client
exceeds its window, reading from it pauses until answers are sent. A client that reads nothing is disconnected.

If both the client and the port ask for forwarding, a voting follower serves the client too. The leader does not check
what a follower forwards, so the follower first catches up, with one read for all writes of a frame, and runs `check`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from pyraft.host.base.client_number import ClientNumber
from pyraft.host.errors import NotLeaderError, RemovedError, RequestRefusedError, SessionExpiredError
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
from pyraft.host.net.frames import BATCH_BYTES, encode_refusal
from pyraft.host.net.refusals import encode_applied, encode_refused
from pyraft.host.options import ClientLimits
from pyraft.host.replica.requests.outbox import Pending
from pyraft.net.connection import Connection
from pyraft.net.framing import TEXT_BYTES, FrameError, Kind, encode_frame
from pyraft.net.quiet_log import QuietLog
from pyraft.net.refusal import Refusal
from pyraft.util.errors import HostError, NotServedError

Query = Callable[[bytes], bytes]
"""Answers a read from the current state, without changing it. Raises ValueError for an invalid query."""

Check = Callable[[bytes], object]
"""Raises ValueError for a request that clients may not make."""

Hold = Callable[[bytes, Callable[[], None]], Callable[[], None] | None]
"""Registers a long-polling read. Takes the query, and a callback to call once, within a few seconds, when the read
should be answered. Returns a function that cancels the wait, or None to answer at once. Raises like `Query`.
"""


class Instead(NamedTuple):
    """What a check returns to have other bytes proposed than the client has sent."""

    data: bytes


class Served(NamedTuple):
    """A group served on a client port. Without `query`, reads are refused; without `check`, any request is accepted."""

    group: Group
    node: int
    query: Query | None
    check: Check | None
    hold: Hold | None = None
    may_forward: bool = False


class Port(Protocol):
    """The interface of a client port (`pyraft.host.clients.port`) that ConnectedClient uses."""

    limits: ClientLimits
    log: QuietLog

    def serve_reads(self, client: ConnectedClient) -> None:
        """Schedule answering the ready reads of `client`."""
        ...

    def refuse(self, connection: Connection, code: Refusal, text: str) -> None:
        """Send the client a refusal with its reason, and close the connection."""
        ...


class PortUsage:
    """The clients of one port, and the total size of their pending requests. Only ConnectedClient updates it."""

    def __init__(self) -> None:
        self.clients: dict[ConnectedClient, None] = {}
        self.bytes = 0


class _Request:
    """One client request. It implements `pyraft.host.machine.Waiter` to receive its own outcome."""

    __slots__ = ("_client", "code", "data", "is_held", "number", "pending", "release", "size")

    def __init__(self, client: ConnectedClient, number: int, data: bytes) -> None:
        self.number = number
        self.size = len(data)
        self.code: Code | None = None
        """The outcome code; None while the request is pending."""
        self.data = data
        """The request's payload or query at first; later the payload of the answer."""
        self.pending: Pending[_Request] | None = None
        self.is_held = False
        """True for a WAIT (a long-polling read) that does not count against the client's window."""
        self.release: Callable[[], None] | None = None
        self._client = client

    def done(self) -> bool:
        """Return True if the request has an outcome."""
        return self.code is not None

    def set_result(self, result: bytes, /) -> None:
        """Store the reply, and queue it for sending."""
        self.code, self.data = _bounded(result, encode_applied)
        self._client.answer(self)

    def set_exception(self, exception: Exception, /) -> None:
        """Encode the error as an answer, and queue it for sending."""
        self.code, self.data = _describe(exception)
        self._client.answer(self)


_Write = tuple[_Request, int, ClientNumber | None]
"""A request other than a read, with its kind and its number in the client's session."""


class ConnectedClient:
    """One client connection: its requests in flight, and the answers that wait to be sent."""

    def __init__(self, port: Port, usage: PortUsage, connection: Connection, served: Served) -> None:
        """Start serving the group on `connection`, and send the welcome frame."""
        self._port = port
        self._usage = usage
        self._connection = connection
        self.group, self._node, self._query, self._check, self._hold, self._may_forward = served
        self._forwards = False
        """True if the client has asked for forwarding, and the port allows it."""
        self._has_led = False
        """True once this node has taken requests of this client without forwarding, which only a leader serves."""
        self._can_retry = True
        """False once the client has proposed without a session, because a retry could then be applied twice."""
        self._has_told_cluster = False
        self._loop = asyncio.get_running_loop()
        self._requests: set[_Request] = set()
        self._bytes = 0
        self._answers: deque[_Request] = deque()
        self._reads: deque[_Request] = deque()
        """Reads that are ready to be answered and only wait for the call of `query`."""
        self._held = 0
        self._held_bytes = 0
        self._is_due = False
        usage.clients[self] = None
        limits, longest = port.limits, self.group.options.max_request_bytes
        connection.allow(BATCH_BYTES + longest + FRAME_REQUESTS * REQUEST_OVERHEAD)
        connection.write(encode_welcome(Welcome(self._node, limits.requests, limits.bytes, longest)))
        connection.keep_alive(asks=False)
        connection.when_writable(self._flush)
        connection.when_ended(self._end)
        connection.deliver(self._take)

    def hang_up(self, reason: str) -> None:
        """Send `reason` and close the connection. The client retries its unanswered requests on another node."""
        self._port.refuse(self._connection, Refusal.BUSY, reason)

    # -- requests

    def _take(self, kind: int, body: bytes) -> int:
        """Handle a frame, and return the number of requests in it (1 for any other frame)."""
        if self._connection.has_ended:  # `_end` has already run, so a new request would never be cleaned up
            return 1
        try:
            if kind == ClientKind.REQUESTS:
                return self._take_requests(body)
            elif kind == Kind.PING and self._connection.is_writable:
                self._take_ping()
            elif kind == ClientKind.CLUSTER:
                self._take_cluster(body)
            elif kind == ClientKind.FORWARD:
                self._forwards = self._may_forward
        except FrameError as error:
            self._port.refuse(self._connection, Refusal.MALFORMED, str(error))
        return 1

    def _take_ping(self) -> None:
        if self._can_retry and self._waits_in_vain():  # Unlike `hang_up`, this logs no refusal.
            self._connection.finish(encode_refusal(Refusal.BUSY, "this node has no leader, or its disk is slow"))
        else:
            self._connection.write(encode_frame(Kind.PONG))

    def _waits_in_vain(self) -> bool:
        """Return True if the client waits only for requests that this node cannot expect to finish."""
        if not self._requests or self._answers or self._reads:
            return False
        group: Any = self.group  # as in `answer_reads`
        return (self._forwards and not group.leader) or (self._has_led and group.driver.is_stranded)

    def _take_cluster(self, expected: bytes) -> None:
        """Answer with the cluster's id, or refuse a client that a node of another cluster has redirected here."""
        group: Any = self.group  # as in `answer_reads`
        own = group.driver.replica.network.cluster_id().encode()
        if expected and expected != own:
            text = "a node of another cluster advertises this node's client address"
            self._port.refuse(self._connection, Refusal.OTHER_CLUSTER, text)
        elif not self._has_told_cluster:
            self._has_told_cluster = True
            self._connection.write(encode_frame(ClientKind.CLUSTER, own))

    def _allow_own_redirect(self, error: Exception) -> None:
        """Withdraw the cluster's id if the application's `error` is a redirect, which may name another cluster."""
        if self._has_told_cluster and isinstance(error, NotLeaderError):
            self._has_told_cluster = False
            self._connection.write(encode_frame(ClientKind.CLUSTER))

    def _take_requests(self, body: bytes) -> int:
        if self.group.closed:  # the group may have been reopened as another Group object
            self.hang_up(self.group.closed)
            return 1
        session, low, asked = decode_requests(body)
        forward = self._serves_as_follower()
        self._has_led |= not forward
        reads: list[_Request] = []
        writes: list[_Write] = []
        for number, kind, data in asked:
            request = _Request(self, number, data)
            self._requests.add(request)
            self._bytes += request.size
            self._usage.bytes += request.size
            if kind == Ask.READ or (kind == Ask.WAIT and self._admit_wait(request)):
                reads.append(request)
                continue
            client = ClientNumber._make((session, number, low)) if session else None
            if client is None and kind == Ask.PROPOSE:
                self._can_retry = False
            try:
                self._check_bytes(request.size)
                if forward:
                    writes.append((request, kind, client))
                else:
                    self._begin(request, kind, client, forward=False)
            except (HostError, ValueError) as error:
                request.set_exception(error)
        if reads:
            self._begin_reads(reads, forward)
        if writes:
            self._catch_up_and_forward(writes)
        if self._is_over_window():
            self._connection.hold()
        return len(asked)

    def _serves_as_follower(self) -> bool:
        """Return True if requests are forwarded now. A learner never forwards, as its port may be unprotected."""
        return self._forwards and self.group.leader not in (0, self._node) and self._node in self.group.members.voters

    def _catch_up_and_forward(self, writes: list[_Write]) -> None:
        """Forward `writes` after a linearizable read, so that `check` sees every acknowledged write."""
        try:
            self.group.begin_read().add_done_callback(partial(self._forward, writes))
        except HostError as error:
            for request, _, _ in writes:
                request.set_exception(error)

    def _forward(self, writes: list[_Write], reader: asyncio.Future[None]) -> None:
        failure = reader.exception()
        if self._connection.has_ended:
            return
        forward = self._serves_as_follower()  # The leader or the members may have changed during the read.
        for request, kind, client in writes:
            if isinstance(failure, Exception):
                request.set_exception(failure)
                continue
            try:
                self._begin(request, kind, client, forward)
            except (HostError, ValueError) as error:
                request.set_exception(error)

    def _admit_wait(self, request: _Request) -> bool:
        """Exempt a WAIT (a long-polling read) from the client's window; return False if it cannot be held."""
        if self._hold is None or self._held >= MAX_WAITS or self._held_bytes + request.size > self._port.limits.bytes:
            return False
        request.is_held = True
        self._held += 1
        self._held_bytes += request.size
        return True

    def _begin(self, request: _Request, kind: int, client: ClientNumber | None, forward: bool) -> None:
        """Submit a request to the group. Raises HostError or ValueError."""
        group = self.group
        data, request.data = request.data, b""
        if kind == Ask.PROPOSE:
            # The `check` of a forwarding port counts on an up-to-date state, so it does not see what is redirected.
            if self._check is not None and (forward or not self._may_forward or group.leader == self._node):
                data = self._run_check(self._check, data)
            if forward:
                request.pending = group.begin_request(request, data, client, forward=True)
            else:  # An application's wrapper of the group may not know the keyword.
                request.pending = group.begin_request(request, data, client)
        elif kind == Ask.REGISTER:
            request.pending = (
                group.begin_registration(request, forward=True) if forward else group.begin_registration(request)
            )
        elif kind == Ask.WAIT:
            raise ValueError("this node holds no more reads")
        else:
            raise ValueError(f"expected a request that this node knows, got one of kind {kind}")

    def _run_check(self, check: Check, data: bytes) -> bytes:
        try:
            result = check(data)
        except (HostError, ValueError) as error:
            self._allow_own_redirect(error)
            raise
        except (Exception, asyncio.CancelledError) as error:  # must not affect the client's other requests
            self._port.log.warn(0, f"the check of a client's request has failed: {error!r}")
            raise ValueError("the check has failed; the node's log says why") from None
        return result.data if isinstance(result, Instead) else data

    def _begin_reads(self, reads: list[_Request], forward: bool) -> None:
        """Start one linearizable read that covers all of `reads`."""
        try:
            self._check_bytes(sum(read.size for read in reads))
            reader = self.group.begin_read(forward=forward)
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
        if read.code is None:  # otherwise the client has disconnected
            self._reads.append(read)
            self._port.serve_reads(self)

    def _check_bytes(self, own: int) -> None:
        """Raise NotServedError if the port is over its byte limit, unless the caller's `own` bytes are the only
        ones.
        """
        if self._usage.bytes > self._port.limits.all_bytes and self._usage.bytes > own:
            raise NotServedError("too many bytes are under way here", may_still_happen=False)

    def _is_over_window(self) -> bool:
        limits = self._port.limits
        count = len(self._requests) - self._held
        return count > limits.requests or (self._bytes - self._held_bytes > limits.bytes and count > 1)

    # -- answers

    def answer(self, request: _Request) -> None:
        """Queue the request's answer, to be sent with the others of this event loop iteration."""
        request.pending = None  # Break the reference cycle.
        if self._connection.has_ended:
            # A read can fail after `_end`, and nothing would then take it from the queue.
            return
        self._answers.append(request)
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._flush)

    def answer_reads(self, clock: Callable[[], float], end: float) -> None:
        """Answer ready reads by calling `query`, until one frame is full or `clock` reaches `end`; then send them."""
        # Typed as Any: compiled code would check the exact classes, and reject a stand-in for the group.
        group: Any = self.group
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
        """Postpone the ready reads until the state machine's state is consistent again."""
        reads = list(self._reads)
        self._reads.clear()
        try:
            consistent = self.group.driver.applier.wait_until_whole()
        except HostError as error:
            for read in reads:
                read.set_exception(error)
            return
        consistent.add_done_callback(partial(self._end_reads, reads, may_hold=False))

    def _flush(self) -> None:
        """Send queued answers while the connection is writable."""
        self._is_due = False
        while self._answers and self._connection.is_writable:
            self._connection.write(encode_answers(self._next_answers()))
        if self._reads and self._connection.is_writable:
            self._port.serve_reads(self)
        if not self._is_over_window():
            self._connection.release()

    def _next_answers(self) -> list[Numbered]:
        """Dequeue as many answers as fit into one frame."""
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
        """Call the application's `query`, and return the answer's code and data."""
        if self.group.closed:  # the state confirmed for this read may have been replaced by one that is still loading
            return _describe(NotServedError(self.group.closed, may_still_happen=False))
        if self._query is None:
            return _describe(ValueError("this service answers no reads"))
        try:
            answer = self._query(query)
            if not isinstance(answer, bytes):
                raise TypeError(f"expected bytes as an answer, got {type(answer).__name__}")
            return _bounded(answer, encode_refused)
        except (NotServedError, ValueError) as error:
            self._allow_own_redirect(error)
            return _describe(error)
        except (Exception, asyncio.CancelledError) as error:  # untrusted input must not crash the node
            self._port.log.warn(0, f"a query of a client has failed: {error!r}")
            return _describe(ValueError("the query has failed; the node's log says why"))

    def _end(self, reason: Exception) -> None:
        """Drop all requests after the connection has ended, since nobody waits for their answers."""
        if isinstance(reason, FrameError):
            self._port.log.warn(0, f"a client was disconnected for a protocol error: {reason}")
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
    """Return `answer`, or a refusal if it is too long, since a retry would get the same answer."""
    if len(answer) > MAX_ANSWER_BYTES:
        return encode(RequestRefusedError("too_long", f"{len(answer)} bytes; the limit is {MAX_ANSWER_BYTES}"))
    return Code.DONE, answer


def _describe(error: Exception) -> tuple[Code, bytes]:
    """Encode `error` as the code and data of an answer."""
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
