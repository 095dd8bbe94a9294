"""Clients of a service, for processes that run no node: one for asyncio, one for blocking code.

Both are made without I/O, and connect with their first call. In a forked child they begin anew, with a connection and a
session of their own, and leave those of the parent alone.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import weakref
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from random import random
from typing import Any, Concatenate, Final

from pyraft.host import Client, NotServedError, TlsFiles, VersionError
from pyraft.service.callers import P, R, S
from pyraft.service.credentials import SharedTls, client_tls_from_env
from pyraft.service.method import Method
from pyraft.service.parts import STATES, AsyncParts, BlockingParts
from pyraft.service.parts.contention import Queues
from pyraft.service.port import NOT_SERVING, error_of
from pyraft.service.schema import GROUP, Schema
from pyraft.service.settings import addresses_from_env
from pyraft.service.state import State
from pyraft.service.threads import Signal, new_selector, real_ident, real_lock, start_thread
from pyraft.service.wrong_statement import NeedsAsyncWith, NeedsWith

_ASK_AGAIN_SECONDS: Final = 0.05
_CLOSED: Final = "the client is closed"
_RELEASES: Final = ("parts.release", "parts.end_turn")


class AsyncClient(AsyncParts, NeedsAsyncWith):
    """A client for asyncio. `state`: the service's class, if more than the ready-made parts are used. `addresses`: the
    client ports of its nodes; by default PYRAFT_ADDRESSES, or else the one local node. `seconds`: the time for which a
    call is tried. `tls`: by default PYRAFT_CREDENTIAL, PYRAFT_SECRET (each also with _FILE) or PYRAFT_TLS_*.

    Any event loop of any thread may use it; each gets a connection of its own. Raises TypeError, ValueError; OSError if
    the certificates cannot be read.
    """

    def __init__(
        self,
        state: type[State] | None = None,
        addresses: Sequence[str] | str | None = None,
        *,
        seconds: float = 30.0,
        tls: TlsFiles | None = None,
        random: Callable[[], float] = random,
    ) -> None:
        self._find = Schema(state, STATES).find
        self._seconds = seconds
        addresses = addresses_from_env() if addresses is None else addresses
        tls = client_tls_from_env() if tls is None else tls
        if isinstance(tls, TlsFiles):  # `Client` refuses anything else
            tls = SharedTls(tls)
        self._make = partial(Client, addresses, group=GROUP, seconds=seconds, tls=tls, random=random)
        self._make()  # raises for what cannot work
        self._clients: dict[tuple[int, asyncio.AbstractEventLoop], Client] = {}
        """By process and loop. It has no lock, which a fork could copy while it is held."""
        self._is_closed = False

    async def call(self, method: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """As `Service.call`. It tries one node after the other, and a command is still applied once. Also raises
        SessionExpiredError if the service has forgotten this client while a command was under way.
        """
        found = self._find(method)
        request = found.encode(args, kwargs)
        is_release = found.name in _RELEASES
        try:
            reply = await (self._read(request) if found.is_query else self._client(is_release).propose(request))
        except ValueError as refusal:
            raise _with_right_advice(error_of(refusal, found), found) from None
        result: R = found.result(reply)
        return result

    async def call_held(
        self, method: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[R] | None:
        """See `Caller`."""
        found = self._find(method)
        reply = await self._client().wait(found.encode(args, kwargs))
        return (found.result(reply),) if reply else None

    @property
    def call_seconds(self) -> float:
        """See `Caller`."""
        return self._seconds

    async def _read(self, request: bytes) -> bytes:
        loop = asyncio.get_running_loop()
        end = loop.time() + self._seconds
        while not (reply := await self._client().read(request)):
            if loop.time() > end:
                raise NotServedError(NOT_SERVING, may_still_happen=False)
            await asyncio.sleep(_ASK_AGAIN_SECONDS)
        return reply

    def _client(self, is_release: bool = False) -> Client:
        """Return the client of this loop. While it is being closed, it only releases locks."""
        key = (os.getpid(), asyncio.get_running_loop())
        if self._is_closed and not (is_release and key in self._clients):
            raise NotServedError(_CLOSED, may_still_happen=False)
        client = self._clients.get(key)
        if client is None:
            client = self._clients[key] = self._left_over() or self._make()
        return client

    def _left_over(self) -> Client | None:
        """Take the client of a loop that is closed, with its session: a script may call `asyncio.run` for each call."""
        for key in list(self._clients):
            if key[0] == os.getpid() and key[1].is_closed() and (client := self._clients.pop(key, None)) is not None:
                return client
        return None

    async def close(self) -> None:
        """Give up the locks, for two seconds at most, and close the connections. Calls that wait raise NotServedError,
        and so do later ones.
        """
        self._is_closed = True
        here = asyncio.get_running_loop()
        for process, loop in list(self._clients):
            if process != os.getpid() or loop is here:
                continue
            if loop.is_running():
                asyncio.run_coroutine_threadsafe(self._close_here(), loop)
            elif (client := self._clients.pop((process, loop), None)) is not None and loop.is_closed():
                await client.close()
        await self._close_here()

    async def _close_here(self) -> None:
        try:
            await self._locks.close(asyncio.current_task())
        finally:
            if (client := self._clients.pop((os.getpid(), asyncio.get_running_loop()), None)) is not None:
                await client.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def _with_right_advice(error: Exception, method: Method) -> Exception:
    """A node of release 0.3 takes a method of a later pyraft for one of the application, and advises `since=`."""
    if method.part and isinstance(error, VersionError) and "since=" in str(error):
        return VersionError(
            "the service runs an older release of pyraft, which does not know this call: start this release of pyraft "
            "on all nodes, then run `pyraft upgrade`"
        )
    return error


class _LoopThread:
    """An event loop in a daemon thread, which closes `client` at its end."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._process = os.getpid()
        self._lock = real_lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_stopped = False
        self._thread = 0
        self._joining: list[Signal] | None = []
        """Those who wait for the end of the thread; None after it."""

    def run(self, work: Callable[[AsyncClient], Coroutine[Any, Any, R]]) -> R:
        """Wait for the result of `work`. Start the thread if it does not run yet."""
        if real_ident() == self._thread and not self._is_stopped:
            raise RuntimeError("a blocking call in the client's own thread would wait for itself")
        tasks: list[asyncio.Task[R]] = []

        async def run() -> R:
            return await work(self._client)

        def begin() -> None:
            tasks.append(asyncio.create_task(run()))
            tasks[0].add_done_callback(end)

        def end(task: asyncio.Task[R]) -> None:
            if not task.cancelled():
                task.exception()  # asyncio would log it if the caller was interrupted
            ended.set()

        with self._lock:
            if self._is_stopped:
                raise NotServedError(_CLOSED, may_still_happen=False)
            loop, ended = self._loop or self._start(), Signal()
            loop.call_soon_threadsafe(begin)
        try:
            ended.wait()
        except BaseException:  # the caller was interrupted
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(lambda: tasks[0].cancel())  # noqa: PLW0108 - the task may not exist yet
            raise
        if tasks[0].cancelled():
            raise NotServedError(_CLOSED, may_still_happen=True)
        return tasks.pop().result()

    def _start(self) -> asyncio.AbstractEventLoop:
        """Start the thread. It makes its loop itself, because gevent's sockets belong to a thread."""
        failures: list[Exception] = []
        made = real_lock()
        made.acquire()

        def run() -> None:
            try:
                self._loop = loop = asyncio.SelectorEventLoop(new_selector())
                self._thread = real_ident()
            except Exception as error:
                failures.append(error)
                return
            finally:
                made.release()
            self._run(loop)

        start_thread(run, "pyraft client")
        try:
            made.acquire()
        except BaseException:  # the next call must not start a second thread
            made.acquire(timeout=1)
            raise
        if self._loop is None:
            raise failures[0]
        atexit.register(self._settle)
        return self._loop

    def _settle(self) -> None:
        """At the end of the program: let the releases of locks that are under way arrive."""
        if self._process == os.getpid():
            with suppress(NotServedError):
                self.run(lambda client: client._locks.settle())

    def stop(self, waits: bool = False) -> None:
        """End the thread, unless it is that of another process."""
        if self._process != os.getpid():
            return
        ended = None
        with self._lock:
            was_stopped, self._is_stopped = self._is_stopped, True
            if self._loop is None or self._joining is None:
                return
            if not was_stopped:
                self._loop.call_soon_threadsafe(self._loop.stop)
            if waits and real_ident() != self._thread:
                self._joining.append(ended := Signal())
        if ended is not None:
            ended.wait()

    def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        try:
            loop.run_forever()
            loop.run_until_complete(self._finish())
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            loop.close()
            atexit.unregister(self._settle)
            with self._lock:
                joining, self._joining, self._is_stopped = self._joining, None, True
            for ended in joining or ():
                ended.set()

    async def _finish(self) -> None:
        await self._client.close()
        await asyncio.sleep(0)  # calls that waited get their errors
        if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)


class BlockingClient(BlockingParts, NeedsWith):
    """A client for blocking code; `connect` makes it. Any number of threads may share it, and so may the processes that
    are forked later. It starts one background thread in each process that calls it.
    """

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._threads: dict[int, _LoopThread] = {}
        """By process."""
        self._is_closed = False
        weakref.finalize(self, _stop_thread, self._threads).atexit = False

    def run(self, work: Callable[[AsyncClient], Coroutine[Any, Any, R]]) -> R:
        """Run `work(client)` with the asyncio client in the background thread, and wait for its result."""
        process = os.getpid()
        thread = self._threads.get(process) or self._threads.setdefault(process, _LoopThread(self._client))
        if self._is_closed:
            raise NotServedError(_CLOSED, may_still_happen=False)
        return thread.run(work)

    @property
    def _queues(self) -> Queues:
        return self._client._queues

    def close(self) -> None:
        """As `AsyncClient.close`, for this process. It also ends the thread."""
        self._is_closed = True
        _stop_thread(self._threads, waits=True)

    def __enter__(self) -> BlockingClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def connect(
    state: type[State] | None = None,
    addresses: Sequence[str] | str | None = None,
    *,
    seconds: float = 30.0,
    tls: TlsFiles | None = None,
) -> BlockingClient:
    """Return a blocking client; the arguments are those of `AsyncClient`. It connects with its first call, so it can be
    made when a module is imported, before a server forks its workers.
    """
    return BlockingClient(AsyncClient(state, addresses, seconds=seconds, tls=tls))


def _stop_thread(threads: dict[int, _LoopThread], waits: bool = False) -> None:
    if (thread := threads.get(os.getpid())) is not None:
        thread.stop(waits)
