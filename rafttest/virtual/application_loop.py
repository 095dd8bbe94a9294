"""ApplicationLoop: the virtual loop, with the parts of asyncio that applications use and pyraft itself does not.

All processes share the loop, so each has its own task factory, exception handler and default executor.
"""

from __future__ import annotations

import asyncio
import math
import socket
import sys
import threading
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NoReturn, TypeVar

from rafttest.virtual.application_socket import ApplicationSocket, resolve
from rafttest.virtual.executors import Job, Pool, initializer_of
from rafttest.virtual.loop import Step, VirtualLoop
from rafttest.virtual.network import VirtualNetwork, VirtualSocket
from rafttest.virtual.process import PROCESS, Process

T = TypeVar("T")

USE_STREAMS: Final = "Use pyraft.io.Transport, or asyncio's streams or protocols over TCP."


@dataclass(slots=True)
class _Settings:
    """What one process has set on the loop."""

    task_factory: Callable[..., asyncio.Task[Any]] | None = None
    exception_handler: Callable[[Any, dict[str, Any]], object] | None = None
    default_executor: Executor | None = None
    free_threads: asyncio.Semaphore = field(default_factory=asyncio.Semaphore)
    """Counts the real threads that `default_executor` may still start."""


class ApplicationLoop(VirtualLoop):
    """A virtual loop for code that was written for asyncio's own."""

    network: VirtualNetwork
    slow_callback_duration = 0.1

    def __init__(self, thread_seconds: Callable[[], float]) -> None:
        super().__init__(thread_seconds)
        self._settings: defaultdict[Process | None, _Settings] = defaultdict(_Settings)

    def refuse(self, action: str, advice: str) -> NoReturn:
        """Raise, because the running code does something that cannot be simulated."""
        raise NotImplementedError(f"The program {action}, which cannot be simulated. {advice}")

    def set_debug(self, enabled: bool) -> None:
        """Do nothing, because debug mode only adds warnings."""

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Step:
        """Set a timer. One for the present moment moves the clock by the least amount, as a real clock would move.

        Otherwise a rate limiter would wait forever for a remainder that is lost to rounding.
        """
        context = self._context_for_timer(context)
        process = context.get(PROCESS)
        if when == self._time_of(process):
            while self._moment_of(when, process) <= self._now:
                when = math.nextafter(when, math.inf)
        return self.schedule_at(when, callback, *args, context=context)

    # -- contexts: one that the application has made does not say which process it belongs to

    def current_process(self) -> Process | None:
        """Return the process of the calling code, also if that has entered an empty context."""
        process = PROCESS.get(...)
        if process is not ...:
            return process
        return self.running if threading.current_thread() is self._own_thread else None

    def _adopt(self, context: Context) -> Context:
        adopted = context.copy()
        adopted.run(PROCESS.set, self.current_process())
        return adopted

    def _context_for_task(self, given: Context | None) -> Context:
        process, context = self.current_process(), copy_context() if given is None else given
        if PROCESS not in context:
            with suppress(RuntimeError):  # The context is in use, so the task gets a copy.
                context.run(PROCESS.set, process)
        # Processes that share a module variable may pass the same context.
        is_right = PROCESS in context and process in (None, context[PROCESS])
        return context if is_right else self._adopt(context)

    @property
    def _own_settings(self) -> _Settings:
        return self._settings[self.current_process()]

    # -- tasks and their exceptions

    def get_task_factory(self) -> Any:
        return self._own_settings.task_factory

    def set_task_factory(self, factory: Any) -> None:
        self._own_settings.task_factory = _checked_callable("task factory", factory)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """Start a task, through the task factory if a step of the process asks for it.

        A task that the simulator starts in a process must wait for its turn, which an eager task would not.
        """
        factory = self._own_settings.task_factory
        if factory is None or self.current_process() is not self.running:
            return super().create_task(coro, **options)
        # Like asyncio, pass only what a factory of this version of Python has to accept.
        name = options.pop("name", None)
        if (context := options.pop("context", None)) is not None:
            options["context"] = self._context_for_task(context)
        task = factory(self, coro, **options)
        if name is not None:
            task.set_name(name)
        if task not in self._tasks:
            self._track(task, self.current_process())
        return task

    def _track(self, task: asyncio.Task[Any], process: Process | None) -> None:
        super()._track(task, process)
        if self._settings[process].exception_handler is not None:
            task.add_done_callback(self._forget)  # The handler hears of an exception when the task is freed.

    def get_exception_handler(self) -> Any:
        return self._own_settings.exception_handler

    def set_exception_handler(self, handler: Any) -> None:
        self._own_settings.exception_handler = _checked_callable("exception handler", handler)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Pass a failure to the handler of its process, or else to the default handler."""
        process = getattr(context.get("future"), "_process", context.get("process") or self.current_process())
        if self.is_closed() or (process is not None and not process.is_alive):
            return
        own = copy_context()
        own.run(PROCESS.set, process)
        own.run(self._handle_failure, context)

    def _handle_failure(self, context: dict[str, Any]) -> None:
        handler = self.get_exception_handler()
        if handler is None:
            self.default_exception_handler(context)
            return
        try:
            handler(self, context)
        except Exception as error:
            self.default_exception_handler({"message": "the exception handler has failed", "exception": error})

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Record a failure."""
        self.failures.append(context)

    # -- executors

    def set_default_executor(self, executor: Any) -> None:
        if not isinstance(executor, ThreadPoolExecutor):
            raise TypeError("executor must be ThreadPoolExecutor instance")
        self._own_settings.default_executor = executor
        self._own_settings.free_threads = asyncio.Semaphore(executor._max_workers)

    def _pool_of(self, executor: Executor | None) -> Pool:
        return super()._pool_of(executor or self._own_settings.default_executor)

    def _run_in_real_thread(self, work: Callable[[], T]) -> asyncio.Future[T]:
        settings, run = self._own_settings, super()._run_in_real_thread
        if settings.default_executor is None:
            return run(work)

        def initialize_and_work() -> T:
            initializer_of(settings.default_executor)()
            return work()

        async def run_in_turn() -> T:
            async with settings.free_threads:
                return await run(initialize_and_work)

        return self.create_task(run_in_turn())

    def _end_job(self, pool: Pool, job: Job) -> None:
        """End `job`. A job that was cancelled while it waited for a thread never runs."""
        while pool.waiting and pool.waiting[0].done.cancelled():
            pool.waiting.popleft()
        super()._end_job(pool, job)

    def shut_down(self, executor: Executor, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Do what `executor.shutdown` does, for the calling process alone."""
        pool = self._pool_of(executor)
        pool.is_shut_down = True
        for job in pool.waiting if cancel_futures else ():
            job.done.cancel()
        if wait:
            self._finish_jobs(pool)

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Wait for the jobs of the default executor. It goes on accepting new ones."""
        self._finish_jobs(self._pool_of(None))
        await asyncio.sleep(1e-6)  # Time passes only once the real threads have done their work.

    def _finish_jobs(self, pool: Pool) -> None:
        """Do the work of all jobs now. Their results arrive at the usual time."""
        for job in [*pool.running, *(job for job in pool.waiting if not job.done.cancelled())]:
            self._work_on(pool, job)

    # -- the network

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> list[Any]:
        """Resolve a name without asking a name server."""
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (resolve(host), int(port or 0)))]

    async def create_connection(
        self, protocol_factory: Callable[[], Any], host: Any = None, port: Any = None, *, sock: Any = None, **more: Any
    ) -> tuple[asyncio.Transport, Any]:
        """Connect over the virtual network."""
        self._check_options(sock, more)
        if sock is not None:
            return await super().create_connection(protocol_factory, sock=sock)
        own = ApplicationSocket(self.network, self.refuse)
        if (local := more.get("local_addr")) and local[1]:
            own.place = (resolve(local[0]), int(local[1]))
        try:
            await self.network.connect(own, (resolve(host), int(port or 0)))
        except OSError as error:
            if more.get("all_errors"):
                raise ExceptionGroup("create_connection failed", [error]) from None
            raise
        return own.attach(protocol_factory)

    async def create_server(
        self, protocol_factory: Callable[[], Any], host: Any = None, port: Any = None, *, sock: Any = None, **more: Any
    ) -> Any:
        """Listen on the virtual network. The result is asyncio's own `Server`, which calls the next two methods."""
        self._check_options(sock, {})
        if more.get("ssl"):
            self._listen_without_tls()
        listening = ApplicationSocket(self.network, self.refuse)
        try:
            listening.bind((resolve(host[0] if isinstance(host, list | tuple) else host), int(port or 0)))
        except OSError:
            if more.get("reuse_port"):
                self.refuse("shares a port", "Give each server a port of its own.")
            raise
        server = asyncio.Server(self, [listening], protocol_factory, None, 0, None)  # type: ignore[list-item]
        if more.get("start_serving", True):
            await server.start_serving()
        return server

    def _start_serving(self, make_protocol: Any, listening: Any, _: None, server: Any, *__: Any, **___: Any) -> None:
        def accept() -> None:
            own = ApplicationSocket(self.network, self.refuse)
            own.end = end = listening.accept()[0].end
            client = (end,) if sys.version_info >= (3, 13) else ()
            server._attach(*client)
            end.on_lost = partial(server._detach, *client)
            own.attach(make_protocol)

        listening.watch(accept)

    def _stop_serving(self, listening: VirtualSocket) -> None:
        listening.close()

    async def sock_connect(self, sock: Any, address: Any) -> None:
        self._check_options(sock, {})
        await super().sock_connect(sock, address)

    async def connect_accepted_socket(
        self, protocol_factory: Callable[[], Any], sock: Any, **more: Any
    ) -> tuple[asyncio.Transport, Any]:
        self._check_options(sock, more)
        return await super().connect_accepted_socket(protocol_factory, sock)

    def _check_options(self, sock: object, options: dict[str, Any]) -> None:
        if sock is not None and not isinstance(sock, VirtualSocket):
            self.refuse("uses a real socket", USE_STREAMS)
        if options.get("ssl"):
            self._leave_out_tls()

    def _listen_without_tls(self) -> None:
        """Allow a listener that asks for TLS. No client can use TLS with it, because that is refused."""

    def _leave_out_tls(self) -> None:
        self.refuse("uses TLS", "Leave it out of the options.")


def _checked_callable(name: str, value: Any) -> Any:
    if value is not None and not callable(value):
        raise TypeError(f"the {name} is {value!r}; expected a callable or None")
    return value
