"""Clients of a service, for processes that run no node: one for asyncio, one for blocking code.

Both are made without I/O, and connect with their first call. In a forked child they begin anew, with a connection and a
session of their own, and leave those of the parent alone.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import threading
import weakref
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import CancelledError, Future
from functools import partial
from random import random
from typing import Any, Concatenate, Final

from pyraft.host import Client, NotServedError, TlsFiles
from pyraft.service.callers import P, R, S
from pyraft.service.parts import STATES, AsyncParts, BlockingParts
from pyraft.service.port import error_of
from pyraft.service.schema import GROUP, Schema
from pyraft.service.settings import addresses_from_env, tls_from_env
from pyraft.service.state import State

_ASK_AGAIN_SECONDS: Final = 0.05
_CLOSED: Final = "the client is closed"


class AsyncClient(AsyncParts):
    """A client for asyncio. `state`: the service's class, if more than the ready-made parts are used. `addresses`: the
    client ports of its nodes; by default PYRAFT_ADDRESSES, or else the one local node. `seconds`: the time for which a
    call is tried. `tls`: by default PYRAFT_TLS_*.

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
        self._make = partial(Client, addresses, group=GROUP, seconds=seconds, tls=tls or tls_from_env(), random=random)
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
        try:
            reply = await (self._read(request) if found.is_query else self._client().propose(request))
        except ValueError as refusal:
            raise error_of(refusal, found) from None
        result: R = found.result(reply)
        return result

    async def _read(self, request: bytes) -> bytes:
        loop = asyncio.get_running_loop()
        end = loop.time() + self._seconds
        while not (reply := await self._client().read(request)):
            if loop.time() > end:
                raise NotServedError("the cluster is new, and has not logged its first entry", may_still_happen=False)
            await asyncio.sleep(_ASK_AGAIN_SECONDS)
        return reply

    def _client(self) -> Client:
        if self._is_closed:
            raise NotServedError(_CLOSED, may_still_happen=False)
        key = (os.getpid(), asyncio.get_running_loop())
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
        """Close the connections. Calls that wait raise NotServedError, and so do later ones."""
        self._is_closed = True
        for (process, loop), client in list(self._clients.items()):
            if process != os.getpid() or self._clients.pop((process, loop), None) is None:
                continue
            if loop is asyncio.get_running_loop() or loop.is_closed():
                await client.close()
            elif loop.is_running():
                asyncio.run_coroutine_threadsafe(client.close(), loop)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class _LoopThread:
    """An event loop in a daemon thread, which closes `client` at its end."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._process = os.getpid()
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_stopped = False
        self._thread = threading.Thread(target=self._run, name="pyraft client", daemon=True)

    def submit(self, work: Callable[[AsyncClient], Coroutine[Any, Any, R]]) -> Future[R]:
        """Start `work`, and the thread if it does not run yet."""
        if threading.current_thread() is self._thread:
            raise RuntimeError("a blocking call in the client's own thread would wait for itself")

        async def run() -> R:
            return await work(self._client)

        with self._lock:
            if self._is_stopped:
                raise NotServedError(_CLOSED, may_still_happen=False)
            if self._loop is None:
                self._loop = asyncio.SelectorEventLoop(selectors.PollSelector())  # a forked child would share an epoll
                self._thread.start()
            return asyncio.run_coroutine_threadsafe(run(), self._loop)

    def stop(self, waits: bool = False) -> None:
        """End the thread, unless it is that of another process."""
        if self._process != os.getpid():
            return
        with self._lock:
            was_stopped, self._is_stopped = self._is_stopped, True
            if self._loop is None:
                return
            if not was_stopped:
                self._loop.call_soon_threadsafe(self._loop.stop)
        if waits and threading.current_thread() is not self._thread:
            self._thread.join()

    def _run(self) -> None:
        loop = self._loop
        assert loop is not None
        try:
            loop.run_forever()
            loop.run_until_complete(self._finish())
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            loop.close()

    async def _finish(self) -> None:
        await self._client.close()
        await asyncio.sleep(0)  # calls that waited get their errors
        if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)


class BlockingClient(BlockingParts):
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
        future = thread.submit(work)
        try:
            return future.result()
        except CancelledError:
            raise NotServedError(_CLOSED, may_still_happen=True) from None
        finally:
            future.cancel()  # the caller was interrupted

    def close(self) -> None:
        """Close this process's connection, and end its thread. Calls that wait raise NotServedError."""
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
