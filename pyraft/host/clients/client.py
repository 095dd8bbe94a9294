"""Client sends requests to a remote group, many at a time over one connection.

    async with Client(["10.0.0.1:8101", "10.0.0.2:8101", "10.0.0.3:8101"]) as client:
        await asyncio.gather(*(client.propose(b"+1") for _ in range(1000)))
        value = await client.read()

The client finds the leader and stays connected to it. If the leader is lost, it resends all unanswered requests to the
next one. With `forward=True`, it stays at the first node that serves it. Proposals belong to the client's session, so
each is applied only once. `pyraft.host.net.node_finder` chooses and greets the nodes, and `pyraft.host.clients.server`
is the server side.

    propose, read ─> unsent ─> in flight, up to the window ─> answers
                       └──────── retried after a lost connection or a refusal

After a refusal, the client keeps fewer requests in flight. It switches nodes if no request is served for 10 s, or no
hello or ping is answered for 2 s. Both timeouts double for each further node, up to 16 times these values. Each 64 KiB
in flight adds 1 s.

Source: thesis §6.3.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from random import random
from types import TracebackType
from typing import Final

from pyraft.host.base.sessions import MAX_REPLIES
from pyraft.host.errors import SessionExpiredError, UnknownGroupError
from pyraft.host.net.client_frames import (
    FRAME_REQUESTS,
    MAX_GROUP_BYTES,
    REQUEST_OVERHEAD,
    Ask,
    ClientKind,
    Code,
    Numbered,
    Welcome,
    decode_answers,
    decode_leader,
    encode_requests,
)
from pyraft.host.net.frames import BATCH_BYTES, decode_refusal
from pyraft.host.net.node_finder import Attempt, Greeted, NodeFinder, unwind
from pyraft.host.net.refusals import decode_refused, is_unknown_group
from pyraft.net.connection import Connection
from pyraft.net.framing import FrameError, Kind, encode_frame
from pyraft.net.limits import Limits
from pyraft.net.problems import describe, report_crash
from pyraft.net.refusal import PeerRefusedError, Refusal
from pyraft.net.resolver import split_address
from pyraft.net.tls import TlsFiles, check_tls
from pyraft.user_input import typed_list, typed_text
from pyraft.util import forks
from pyraft.util.arguments import check_is_number, check_type
from pyraft.util.errors import NotServedError

_PING_SWEEPS: Final = 5
_QUICK_SECONDS: Final = 1.0
"""The threshold, in seconds, that separates fast refusals from slow ones.

A node that refuses sooner is busy, and is asked again. One that takes longer, and has served nothing meanwhile, may
have lost its quorum.
"""
_SWEEP_SECONDS: Final = 0.1
_LAST_DELAY_SECONDS: Final = 0.3
"""The longest back-off, in seconds, after a refusal or after all nodes have been tried.

The back-off grows while the group is unavailable.
"""
_REGISTRATION: Final = 0
"""The request number reserved for registering a session. Other requests start at 1."""
_FIRST_WAIT: Final = 1 << 63
"""The first request number for long polls. They are numbered apart, as the group keeps replies only for a limited
range.
"""


class _Request:
    """A pending request.

    `session` is the session in which it was last sent. `is_doubtful` means that an earlier attempt may be applied.
    """

    __slots__ = ("data", "deadline", "done", "is_doubtful", "kind", "number", "sent_at", "session")

    def __init__(self, number: int, kind: Ask, data: bytes, deadline: float, done: asyncio.Future[bytes]) -> None:
        self.number = number
        self.kind = kind
        self.data = data
        self.deadline = deadline
        self.done = done
        self.session = 0
        self.sent_at = 0.0
        self.is_doubtful = False


class Client:
    """A client that sends requests to a group through the ports that `serve_clients` opens.

    It finds the leader and retries automatically. A client is bound to the event loop of its first request, and a call
    from another loop raises `RuntimeError`. The binding ends when that loop is closed, so successive calls of
    `asyncio.run` can share one client.

    Example:
        ```python
        async with Client(["10.0.0.1:9022", "10.0.0.2:9022"]) as client:
            reply = await client.propose(b"5")
        ```
    """

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        group: str = "",
        seconds: float = 30.0,
        tls: TlsFiles | None = None,
        limits: Limits | None = None,
        random: Callable[[], float] = random,
        forward: bool = False,
    ) -> None:
        """Create a client. It connects when you make the first request.

        Args:
            addresses: The client ports of some or all nodes, each as `host:port`.
            group: The name of the group. Give it if a port serves several groups, or to detect a wrong address.
            seconds: The timeout of each request, including its retries.
            tls: Certificate files, a `Secret` or a `Credential`. The server's certificate must be a node's
                (`TlsFiles.node_name`), or be issued for the host name in its address.
            limits: Size limits and timeouts for the connection.
            random: A function that returns a number in [0, 1). It keeps clients from all retrying at the same moment.
            forward: Whether a follower may serve this client, if its port has `forward=True` too. Set it if the client
                cannot reach every node.

        Raises:
            ValueError: An address, `group` or `seconds` is invalid.
            OSError: The certificates cannot be read.
        """
        check_is_number("seconds", seconds)
        check_type("group", group, str, "the name of a group")
        check_tls(tls)
        if limits is not None:
            check_type("limits", limits, Limits)
        if not seconds > 0:
            raise ValueError(f"seconds is {seconds}; expected more than 0")
        if len(group.encode()) > MAX_GROUP_BYTES:
            raise ValueError(f"expected a group's name of at most {MAX_GROUP_BYTES} bytes, got {group[:60]!a}...")
        addresses = typed_list(addresses) if isinstance(addresses, str) else [typed_text(one) for one in addresses]
        if not addresses:
            raise ValueError("expected the address of at least one node, got none")
        for address in addresses:
            split_address(address)
        self.problem = "no node was asked yet"
        """A human-readable reason why requests are waiting."""
        self._is_group_unknown = False
        self._seconds = seconds
        self._limits = limits or Limits()
        self._random = random
        self._forward = forward
        self._finder = NodeFinder(addresses, group, tls, self._limits, forward=forward)
        self._connection: Connection | None = None
        self._window = Welcome(0, 1, 1, 0)
        self._room = 1
        """The current limit on requests in flight. It drops below the node's window after refusals."""
        self._answered_at = self._served_at = float("-inf")
        """The loop times of the last frame of answers, and of the last one that served a request."""
        self._heard_at = 0.0
        self._silent_sweeps = 0
        """The number of sweeps with requests in flight since `_heard_at`. Unlike a clock, it ignores our own stalls."""
        self._session = 0
        self._next = _REGISTRATION + 1
        self._waiting: dict[int, _Request] = {}
        """All unanswered requests by number, in ascending order."""
        self._unsent: deque[_Request] = deque()
        self._in_flight: dict[int, _Request] = {}
        """The requests in flight to the current node, by number, in the order in which they were sent."""
        self._waits: dict[int, tuple[asyncio.Future[bytes | None], float]] = {}
        """The futures and start times of pending long polls (`wait`), by number. They end when the connection does."""
        self._unsent_waits: deque[Numbered] = deque()
        self._next_wait = _FIRST_WAIT
        self._bytes = 0
        self._is_due = False
        self._delay = 0.0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._work = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._is_last_run = False
        """True if the previous task was cancelled, as at the end of `asyncio.run`.

        Nothing would cancel the current task, so it exits by itself once all requests are answered.
        """
        self._sweeper: asyncio.TimerHandle | None = None
        self._again: asyncio.TimerHandle | None = None
        self._is_closed = False

    # -- requests

    def propose(self, data: bytes) -> asyncio.Future[bytes]:
        """Send a request to the group, which applies it only once even if the client has to retry.

        A second call sends a new request, so repeating a call that failed can apply the write twice.

        Concurrent requests may be applied in any order. If the order matters, await each before you send the next.

        Args:
            data: The request for the state machine.

        Returns:
            A future for the state machine's reply. Awaiting it raises the errors below.

        Raises:
            NotServedError: No answer came in time. `may_still_happen` tells whether the request may have been applied.
            SessionExpiredError: The group has deleted the client's session. The request may or may not have been
                applied.
            ValueError: The request is invalid, for example too large. No attempt had any effect.

        Example:
            ```python
            reply = await client.propose(b"5")
            ```
        """
        return self._ask(Ask.PROPOSE, data)

    def read(self, query: bytes = b"") -> asyncio.Future[bytes]:
        """Read from the state machine. The answer reflects every write that was acknowledged before the call.

        Args:
            query: The argument for the `query` function that the server passed to `serve_clients`.

        Returns:
            A future for that function's result. Awaiting it raises the errors below.

        Raises:
            NotServedError: No answer came in time.
            ValueError: The query is too large, or the server refused it.

        Example:
            ```python
            answer = await client.read(b"count")
            ```
        """
        return self._ask(Ask.READ, query)

    def wait(self, query: bytes) -> asyncio.Future[bytes | None]:
        """Send a read that the server may hold until it has something new to report (a long poll).

        The server must have passed a `hold` function to `ClientServer.add`. Held reads never delay other requests. The
        client tries only once, at the node that it is connected to.

        Args:
            query: The argument for the server's `query` function.

        Returns:
            A future for the answer. Its result is `None` if the client is not connected or the node gives no answer. In
            that case, call `read`, which finds the leader or raises an error that explains the failure.
        """
        loop = self._check_request(query)
        done: asyncio.Future[bytes | None] = loop.create_future()
        if self._connection is None or len(query) > self._window.request_bytes:
            done.set_result(None)
            return done
        self._waits[self._next_wait] = done, loop.time()
        self._unsent_waits.append(Numbered(self._next_wait, Ask.WAIT, query))
        self._next_wait += 1
        if self._sweeper is None:
            self._sweeper = loop.call_later(_SWEEP_SECONDS, self._sweep)
        self._ask_to_flush()
        return done

    def _end_waits(self) -> None:
        for done, _ in self._waits.values():
            if not done.done() and not done.get_loop().is_closed():
                done.set_result(None)
        self._waits.clear()
        self._unsent_waits.clear()

    def _check_request(self, data: bytes) -> asyncio.AbstractEventLoop:
        """Check that the client is usable and that `data` is bytes. Return the running loop."""
        if self._is_closed:
            raise NotServedError("the client is closed", may_still_happen=False)
        if not isinstance(data, bytes):
            raise TypeError(f"expected a request of bytes, got {type(data).__name__}")
        forks.check(self)  # a forked child would reuse the request numbers of its parent's session
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._move_to(loop)
        return loop

    def _ask(self, kind: Ask, data: bytes) -> asyncio.Future[bytes]:
        loop = self._check_request(data)
        request = _Request(self._next, kind, data, loop.time() + self._seconds, loop.create_future())
        self._next += 1
        self._waiting[request.number] = request
        self._unsent.append(request)
        if self._sweeper is None:
            self._sweeper = loop.call_later(_SWEEP_SECONDS, self._sweep)
        self._keep_running(loop)
        self._work.set()
        self._ask_to_flush()
        return request.done

    def _keep_running(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._task is None or self._task.done():  # the application may have cancelled all tasks
            self._is_last_run = self._task is not None and self._task.cancelled()
            self._task = loop.create_task(self._run())
            self._task.add_done_callback(report_crash)

    def _move_to(self, loop: asyncio.AbstractEventLoop) -> None:
        """Bind the client to `loop`, dropping the old loop's state but keeping the session.

        Raises RuntimeError if the old loop is still open.
        """
        if self._loop is not None and not self._loop.is_closed():
            raise RuntimeError("this Client belongs to another event loop, which is still open; make one for each loop")
        unwind(self._task)
        self._finder.forget_loop()
        forks.own(self)
        self._loop = loop
        self._work = asyncio.Event()
        self._task = self._sweeper = self._again = self._connection = None
        self._is_due = False
        self._bytes = 0
        self._end_waits()
        for requests in (self._waiting, self._unsent, self._in_flight):
            requests.clear()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the client's connection.

        Requests that are still waiting fail with `NotServedError`, even if you cancel this call.
        """
        if forks.is_inherited(self):
            return
        if (loop := asyncio.get_running_loop()) is not self._loop:
            self._move_to(loop)
        self._is_closed = True
        for request in list(self._waiting.values()):
            self._give_up(request, "the client was closed")
        self._unsent.clear()
        self._leave("hung up")
        for timer in (self._sweeper, self._again):
            if timer is not None:
                timer.cancel()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
            self._task = None  # Break a cycle: the task holds a CancelledError whose traceback refers to us.
        await self._finder.wait_closed()

    def _give_up(self, request: _Request, reason: str, kind: type[NotServedError] = NotServedError) -> None:
        """Fail `request` with an error whose `may_still_happen` says whether it may have been applied."""
        del self._waiting[request.number]
        may_happen = request.is_doubtful or (request.kind is Ask.PROPOSE and request.number in self._in_flight)
        if not request.done.done():
            request.done.set_exception(kind(reason, may_still_happen=may_happen))

    def _sweep(self) -> None:
        """Periodically fail the requests that are past their deadline, and check that the node is still responsive."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        late = []
        for request in self._waiting.values():
            if request.deadline > now:
                break
            late.append(request)
        kind = UnknownGroupError if self._is_group_unknown else NotServedError
        for request in late:
            reason = f"no answer within {self._seconds} s: {self._finder.explain_timeout(self.problem)}"
            self._give_up(request, reason, kind)
        if self._waiting:
            self._keep_running(loop)
        if self._connection is not None and (self._in_flight or self._waits):
            self._watch_node(self._connection, now)
            if self._low() < self._next:  # A caller waits.
                self._finder.repeat_search(self._connection, now)
        self._sweeper = loop.call_later(_SWEEP_SECONDS, self._sweep) if self._waiting or self._waits else None

    def _watch_node(self, connection: Connection, now: float) -> None:
        """Ping a silent node that has our requests. Disconnect if it stays silent, or serves nothing for too long."""
        self._silent_sweeps = self._silent_sweeps + 1 if connection.heard == self._heard_at else 0
        self._heard_at = connection.heard
        if self._silent_sweeps == _PING_SWEEPS:
            connection.write(encode_frame(Kind.PING))
        sending = self._bytes / self._limits.least_snapshot_bytes_per_second
        oldest = next(iter(self._in_flight.values()), None)
        waited = 0.0 if oldest is None else now - max(oldest.sent_at, self._served_at)
        is_answering = connection.is_receiving and now - connection.heard < _QUICK_SECONDS
        if (silence := self._silent_sweeps * _SWEEP_SECONDS) >= self._finder.silent_seconds + sending:
            self._finder.note_silent(self._window.node)
            self._leave(f"no sign of life for {silence:.0f} s")
        elif waited > (timeout := self._finder.attempt_seconds + sending) and not is_answering:
            self._finder.back_off()
            self._leave(f"no answer within {timeout:.0f} s")

    # -- sending requests

    def _ask_to_flush(self) -> None:
        """Schedule a flush, so that all requests of this event loop iteration are sent together."""
        if self._connection is not None and not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._is_due = False
        while self._unsent and self._connection is not None and self._connection.is_writable:
            low = self._low()
            batch = self._next_batch(low, asyncio.get_running_loop().time())
            if not batch:
                break
            self._connection.write(encode_requests(self._session, low, batch))
        while self._unsent_waits and self._connection is not None and self._connection.is_writable:
            self._connection.write(encode_requests(0, 0, self._next_waits()))

    def _next_waits(self) -> list[Numbered]:
        """Dequeue as many unsent long polls as fit in one frame."""
        batch: list[Numbered] = []
        size = 0
        while self._unsent_waits and len(batch) < FRAME_REQUESTS and size < BATCH_BYTES:
            batch.append(self._unsent_waits.popleft())
            size += len(batch[-1].data) + REQUEST_OVERHEAD
        return batch

    def _low(self) -> int:
        """Return the lowest request number that is still awaited. The group may discard the replies below it."""
        for number, request in self._waiting.items():
            if not request.done.done():
                return number
        return self._next

    def _next_batch(self, low: int, now: float) -> list[Numbered]:
        """Dequeue as many sendable requests as fit in one frame. `low` is the lowest number that is still awaited."""
        batch: list[Numbered] = []
        size = 0
        while self._unsent and len(batch) < FRAME_REQUESTS and size < BATCH_BYTES:
            request = self._unsent[0]
            if request.done.done():
                self._waiting.pop(request.number, None)
            elif self._refuse(request):
                pass
            elif (not batch or size + len(request.data) <= BATCH_BYTES) and self._may_send(request, low):
                request.sent_at = now
                request.session = self._session
                self._in_flight[request.number] = request
                self._bytes += len(request.data)
                size += len(request.data)
                batch.append(Numbered(request.number, request.kind, request.data))
            else:
                break
            self._unsent.popleft()
        return batch

    def _refuse(self, request: _Request) -> bool:
        """Fail `request` and return True if it is too large to send, or may have been applied in an expired session."""
        if len(request.data) > self._window.request_bytes:
            text = f"a request of {len(request.data)} bytes; the limit is {self._window.request_bytes}"
            self._fail_invalid(request, ValueError(text))
        elif request.is_doubtful and request.session != self._session:
            text = "the group has deleted this client's session; check whether the request was applied"
            self._fail(request, SessionExpiredError(text))
        else:
            return False
        return True

    def _may_send(self, request: _Request, low: int) -> bool:
        """Return True if the window has room for `request`, and the group would keep its reply."""
        if self._in_flight and (
            len(self._in_flight) >= self._room or self._bytes + len(request.data) > self._window.bytes
        ):
            return False
        if request.kind is not Ask.PROPOSE:
            return True
        if not self._session:
            self._register()
            return False
        return request.number - low < MAX_REPLIES

    def _register(self) -> None:
        """Request a session from the node, unless such a request is already in flight."""
        if _REGISTRATION not in self._in_flight and self._connection is not None:
            loop = asyncio.get_running_loop()
            request = _Request(_REGISTRATION, Ask.REGISTER, b"", 0.0, loop.create_future())
            request.sent_at = loop.time()
            self._in_flight[_REGISTRATION] = request
            self._connection.write(encode_requests(0, 0, [Numbered(_REGISTRATION, Ask.REGISTER, b"")]))

    # -- receiving answers

    def _take(self, kind: int, body: bytes) -> int:
        """Handle one frame from the node. Return the number of answers in it, or 1 for any other frame."""
        try:
            if kind == Kind.REFUSED:
                self._take_refusal(PeerRefusedError(*decode_refusal(body)))
            elif kind == ClientKind.CLUSTER:
                self._finder.note_cluster(body)
            if kind != ClientKind.ANSWERS:
                return 1
            answers = decode_answers(body)
            self._note_answers(len(answers))
            for number, code, data in answers:
                self._settle(number, code, data)
        except FrameError as error:
            self._leave(describe(error))
            return 1
        if self._is_last_run and not self._waiting:
            self._leave("hung up")
        self._ask_to_flush()
        return len(answers)

    def _take_refusal(self, refusal: PeerRefusedError) -> None:
        if refusal.code is Refusal.OTHER_CLUSTER:
            self._finder.note_other_cluster(self._window.node)
            self._in_flight.clear()  # The node has taken no request, so none becomes doubtful.
            self._end_waits()
        self._leave(describe(refusal))

    def _note_answers(self, count: int) -> None:
        """Raise the in-flight limit by `count` answers, and reset the per-node timeout if the node answers promptly."""
        self._answered_at = asyncio.get_running_loop().time()
        self._room = min(self._room + count, self._window.requests)
        oldest = next(iter(self._in_flight.values()), None)
        if oldest is not None:
            self._finder.note_answer(self._answered_at - oldest.sent_at)

    def _settle(self, number: int, code: int, data: bytes) -> None:
        """Handle the answer to request `number`. Raises FrameError if it is unexpected or malformed."""
        if (wait := self._waits.pop(number, None)) is not None:
            done, sent_at = wait
            if done.done():
                self._settle_abandoned(sent_at, code, data)
            else:
                done.set_result(data if code == Code.DONE else None)
            return
        request = self._in_flight.pop(number, None)
        if request is None:
            raise FrameError(f"the node has answered request {number}, which is not in flight")
        self._bytes -= len(request.data)
        if request.done.done():
            self._waiting.pop(number, None)
            self._settle_abandoned(request.sent_at, code, data)
        elif code != Code.DONE:
            self._settle_refused(request, code, data)
        elif request.kind is Ask.REGISTER:
            self._session = int.from_bytes(data[:8])
        else:
            del self._waiting[number]
            request.done.set_result(data)
            self._delay = 0.0
            self._served_at = self._answered_at
            self._finder.note_served()

    def _settle_abandoned(self, sent_at: float, code: int, data: bytes) -> None:
        """Handle an answer that no caller awaits. A slow refusal is the only sign that a stuck follower gives."""
        is_slow_refusal = code in (Code.NOT_SERVED, Code.UNKNOWN) and self._is_stuck_since(sent_at)
        if self._forward and is_slow_refusal and self._connection is not None:
            self._finder.search(self._connection, data.decode(errors="replace"))

    def _settle_refused(self, request: _Request, code: int, data: bytes) -> None:
        """Handle a refusal or redirect, by retrying or failing the request. Raises FrameError."""
        text = data.decode(errors="replace")
        if code == Code.NOT_LEADER:
            self._follow(*decode_leader(data))
        elif code in (Code.NOT_SERVED, Code.UNKNOWN):
            request.is_doubtful |= code == Code.UNKNOWN and request.kind is Ask.PROPOSE
            self.problem = text
            if self._should_switch_node(request):
                self._leave(text)
            else:
                self._room = max(1, len(self._in_flight))
                self._try_later()
        elif request.kind is Ask.REGISTER:
            self._leave(f"it has refused to open a session for this client: {text}")
        elif code != Code.SESSION_EXPIRED:
            self._fail_invalid(request, decode_refused(code, data))
        elif request.is_doubtful:
            self._fail(request, SessionExpiredError(text))
        else:  # it was not applied, and is sent again in a new session
            self._session = 0 if request.session == self._session else self._session
            self._try_later()

    def _should_switch_node(self, refused: _Request) -> bool:
        """Return True if, after refusing a request, this node should be abandoned for another.

        A node that is merely busy is kept, because switching would resend everything that it has accepted. It is
        abandoned only once the back-off is at its maximum and it has no older request in flight.
        """
        if self._answered_at - refused.sent_at >= _QUICK_SECONDS:
            return self._is_stuck_since(refused.sent_at)
        oldest = next(iter(self._in_flight.values()), refused)
        return self._delay >= _LAST_DELAY_SECONDS and oldest.sent_at >= refused.sent_at

    def _is_stuck_since(self, sent_at: float) -> bool:
        """Return True if the node was slow to refuse a request of that time, and has served none meanwhile."""
        return self._answered_at - sent_at >= _QUICK_SECONDS and self._served_at <= sent_at

    def _fail_invalid(self, request: _Request, error: Exception) -> None:
        """Fail a request that this node rejects as invalid.

        If an earlier attempt may have been applied, a ValueError becomes NotServedError, which says so.
        """
        if request.is_doubtful and isinstance(error, ValueError):
            text = f"an earlier attempt may have been applied; this one was refused: {error}"
            self._fail(request, NotServedError(text, may_still_happen=True))
        else:
            self._fail(request, error)

    def _fail(self, request: _Request, error: Exception) -> None:
        self._waiting.pop(request.number, None)
        if not request.done.done():
            request.done.set_exception(error)

    # -- retrying

    def _follow(self, leader: int, address: str) -> None:
        """Handle a redirect: disconnect, and try the leader next if its address is known."""
        if self._connection is None or self._connection.has_ended:
            return
        self._finder.note_redirect(leader, address)
        self._leave(f"node {leader} leads" if leader else "no node leads")

    def _leave(self, reason: str) -> None:
        """Drop the connection, so that the unanswered requests are retried on another node."""
        if self._connection is not None:
            self._connection.end(ConnectionResetError(reason))

    def _try_later(self) -> None:
        """Schedule a retry of the refused requests, after the back-off delay."""
        if self._again is None:
            self._again = asyncio.get_running_loop().call_later(self._grow_delay(), self._send_again)

    def _send_again(self) -> None:
        """Requeue, in order, every unanswered request that is not in flight."""
        if self._again is not None:
            self._again.cancel()
            self._again = None
        self._unsent = deque()
        for request in [one for one in self._waiting.values() if one.number not in self._in_flight]:
            if request.done.done():  # it was cancelled
                del self._waiting[request.number]
            else:
                self._unsent.append(request)
        self._ask_to_flush()

    def _grow_delay(self) -> float:
        """Return the back-off before the next attempt, and increase it. It starts at 0 and grows until one succeeds."""
        delay = self._delay
        self._delay = min(_LAST_DELAY_SECONDS, 2 * delay + 0.05 * self._random())
        return delay

    async def _run(self) -> None:
        """Keep a connection while requests are pending, trying the nodes in turn."""
        try:
            while self._waiting or not self._is_last_run:
                attempt = await (self._finder.finish_search() if self._finder.has_search else self._try_next_address())
                if attempt is not None:
                    await self._use(attempt)
        finally:
            self._finder.stop_search()

    async def _try_next_address(self) -> Attempt | None:
        """Greet the next node, once a request is pending. If all have been tried, back off and return None."""
        if not self._waiting:
            self._work.clear()
            await self._work.wait()
        address = self._finder.choose_address()
        if not address:
            await asyncio.sleep(self._grow_delay())
            return None
        if not self._finder.has_failures:
            self.problem = f"{address}: no answer yet"
        return await self._finder.attempt(address)

    async def _use(self, attempt: Attempt) -> None:
        """Use the attempt's connection, if it has one, until that ends. Then requeue the unanswered requests."""
        address, outcome = attempt
        try:
            error = await self._send_over(address, outcome) if isinstance(outcome, Greeted) else outcome
            self._finder.note_failure(address, error)
            self.problem = f"{address}: {describe(error)}"
            self._is_group_unknown = is_unknown_group(error)
        finally:
            for request in self._in_flight.values():
                request.is_doubtful = request.kind is Ask.PROPOSE
            self._in_flight.clear()
            self._bytes = 0
            self._send_again()

    async def _send_over(self, address: str, greeted: Greeted) -> Exception:
        """Send requests over a new connection until it has ended; return the reason."""
        connection, self._window = greeted
        try:
            self._is_group_unknown = False
            self._room = self._window.requests
            self._finder.introduce(address, greeted)
            connection.when_writable(self._flush)
            connection.deliver(self._take)
            connection.keep_alive(asks=True)
            self._connection = connection
            self._flush()
            return await connection.wait_ended()
        finally:
            self._connection = None
            self._end_waits()
            connection.end(ConnectionResetError("hung up"))
