"""VirtualLoop: an event loop for many processes. Its clock jumps, and its threads, sockets and servers are virtual.

    ready ─> one step after the other, each in the process that it belongs to ─> nothing left: time passes

Work for threads runs in the same thread after some virtual time, and its result arrives later still. Other events may
happen in between. The same calls give the same order in every Python process.

Real threads run an application's blocking code: anyio's, and that of `asyncio.to_thread` where `thread_seconds`
gives 0. No time passes while one of them works (`real_threads`).
"""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor, Future
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar, cast

from rafttest.seeds import pulse
from rafttest.virtual.process import PROCESS, Process
from rafttest.virtual.real_threads import ANYIO, RealThreads

T = TypeVar("T")

if TYPE_CHECKING:
    _Loop = asyncio.SelectorEventLoop
else:  # what a host does not use is not there
    _Loop = asyncio.AbstractEventLoop

_MANY_TASKS: Final = 4096
_MOST_ENDINGS: Final = 8
"""Times that a coroutine is closed again at the end, if it goes on instead."""
_LEAST_WAIT: Final = 1e-9
"""Seconds that a timer of a clock with another rate comes later: rounded down, it could come too early for ever."""


class Network(Protocol):
    """The network, as the loop needs it (`rafttest.virtual.network`). Sockets are its own."""

    def make_socket(self, family: socket.AddressFamily) -> Any:
        """Return a new socket."""
        ...

    async def connect(self, sock: Any, place: tuple[str, int]) -> None:
        """Connect a socket. Raises OSError."""
        ...

    def attach(self, sock: Any, make_protocol: Callable[[], Any], **more: Any) -> tuple[asyncio.Transport, Any]:
        """Give a connected socket a protocol."""
        ...

    def serve(self, make_protocol: Callable[[], Any], place: tuple[str, int], **more: Any) -> Any:
        """Listen, and give each connection a protocol. Raises OSError."""
        ...


class Step:
    """Something that the loop does next, or at a time; what asyncio calls a handle."""

    __slots__ = ("arguments", "call", "context", "process", "time")

    def __init__(
        self,
        call: Callable[..., object],
        arguments: tuple[Any, ...],
        context: Context,
        process: Process | None,
        time: float,
    ) -> None:
        self.call: Callable[..., object] | None = call
        """None: it was cancelled."""
        self.arguments = arguments
        self.context = context
        self.process = process
        self.time = time

    def cancel(self) -> None:
        """Do not do it."""
        self.call = None
        self.arguments = ()

    def cancelled(self) -> bool:
        """Return True if it will not be done."""
        return self.call is None

    def when(self) -> float:
        """Return its time."""
        return self.time


class _Future(asyncio.Future[Any]):
    """A future that knows its process."""

    def __init__(self, **options: Any) -> None:
        self._process = PROCESS.get()
        super().__init__(**options)


class _Task(asyncio.Task[Any]):
    """A task whose place in a set does not depend on its address."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], serial: int, **options: Any) -> None:
        self._serial = serial
        self._process = PROCESS.get()
        super().__init__(coroutine, **options)
        self._log_destroy_pending = False  # whoever was killed ends nothing

    def has_unseen_exception(self) -> bool:
        """Return True if it has failed, nobody has asked why, and its process lives."""
        is_unseen = bool(getattr(self, "_log_traceback", False))
        return is_unseen and (self._process is None or self._process.is_alive)

    def __hash__(self) -> int:
        return self._serial


class Job:
    """Work for a thread. It has its effect at one moment, and keeps the thread for some time before and after."""

    def __init__(self, work: partial[Any], done: asyncio.Future[Any]) -> None:
        self.work = work
        self.done = done
        self.context = copy_context()
        self.has_begun = self.has_ended = False


class _Threads:
    """The threads of one executor in one process."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.waiting: deque[Job] = deque()
        self.running: list[Job] = []


class VirtualLoop(_Loop):
    """See the module. `thread_seconds` returns how long something takes in a thread, each time."""

    network: Network
    runs_jobs_in_parallel = False
    """True: an executor has as many threads as it was made with, so its jobs may overtake each other."""
    job: Job | None = None
    """The job whose work is being done."""

    def __init__(self, thread_seconds: Callable[[], float] = lambda: 0.0) -> None:
        self.steps = 0
        self.failures: list[dict[str, Any]] = []
        """What reached the exception handler: bugs."""
        self.late_until = 0.0
        """Until then data, a write or a job that a fault has delayed may be in flight."""
        self.job_delay: Callable[[Executor | None], float] = lambda _: 0.0
        """Returns how much longer a job waits for a free thread of this executor."""
        self._thread_seconds = thread_seconds
        self._real_threads: RealThreads[Step] = RealThreads(self)
        self._has_real_threads = False
        self._own_thread = threading.current_thread()
        self._spent = 0.0
        self._now = 0.0
        self._ready: deque[Step] = deque()
        self._timers: list[tuple[float, int, Step]] = []
        self._timers_made = 0
        self._tasks: list[_Task] = []
        self._tasks_made = 0
        self._threads: dict[tuple[Process | None, Executor | None], _Threads] = {}
        self._is_running = False
        self._has_ended = False

    # -- time and steps

    @property
    def now(self) -> float:
        """The virtual time in seconds."""
        return self._now

    def note_delay(self, seconds: float) -> None:
        """Take note that a fault delays something by up to so long."""
        self.late_until = max(self.late_until, self._now + seconds)

    def time(self) -> float:
        """Return the virtual time in seconds, by the clock of the machine whose process asks."""
        return self._time_of(PROCESS.get())

    def _time_of(self, process: Process | None) -> float:
        return self._now if process is None else self._now * process.clock_rate

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Step:
        """As asyncio."""
        if context is None:
            context = copy_context()
        step = Step(callback, args, context, context.get(PROCESS), self._now)
        self._ready.append(step)
        return step

    def call_soon_threadsafe(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Step:
        """As asyncio."""
        if self._has_ended:
            raise RuntimeError("Event loop is closed")
        if threading.current_thread() is self._own_thread:
            if self.job is not None:
                raise RuntimeError("work for an executor has no real thread to wait in: use asyncio.to_thread")
            return self.call_soon(callback, *args, context=context)
        if context is None:
            context = copy_context()
        step = Step(callback, args, context, context.get(PROCESS), self._now)
        self._real_threads.send(step)
        self._has_real_threads = True
        return step

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Step:
        """As asyncio."""
        if context is None:
            context = copy_context()
        process = context.get(PROCESS)
        step = Step(callback, args, context, process, when)
        if process is not None and process.clock_rate != 1.0:
            when = when / process.clock_rate + _LEAST_WAIT
        self._timers_made += 1
        heappush(self._timers, (when, self._timers_made, step))
        return step

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Step:
        """As asyncio."""
        if context is None:
            context = copy_context()
        return self.call_at(self._time_of(context.get(PROCESS)) + delay, callback, *args, context=context)

    def run_until_complete(self, future: Any) -> Any:
        """Run until `future`, or the coroutine, is done; return its result."""
        events._set_running_loop(self)
        self._is_running = True
        self._own_thread = threading.current_thread()
        try:
            task = asyncio.ensure_future(future, loop=self)
            self._run_until(task.done)
            return task.result()
        finally:
            self._is_running = False
            events._set_running_loop(None)

    def _run_until(self, is_done: Callable[[], bool]) -> None:
        """Do one step after the other. Most of what a seed costs passes through here: hence the local names."""
        ready, take = self._ready, self._ready.popleft
        while not is_done():
            if not ready:
                self._pass_time()
            step = take()
            call, process = step.call, step.process
            if call is None:
                continue
            if process is not None and not process.begin_step():
                if process.is_alive and process.is_paused:
                    process.held.append(step)
                continue
            self.steps += 1
            try:
                step.context.run(call, *step.arguments)
            except (SystemExit, KeyboardInterrupt):
                raise
            except BaseException as error:
                if process is None:
                    raise
                message = f"a callback has failed: {call!r}"
                self.call_exception_handler({"message": message, "exception": error, "process": process})

    def _pass_time(self) -> None:
        """Let it be the time of the next timer, unless real threads have steps. Raises RuntimeError if none is left."""
        if self._has_real_threads or ANYIO in sys.modules:
            if steps := self._real_threads.collect():
                self._ready.extend(steps)
                return
        timers = self._timers
        if not timers:
            raise RuntimeError("everybody waits, and nobody for a clock")
        if timers[0][0] > self._now:
            pulse.beat()
        now = self._now = max(self._now, timers[0][0])
        while timers and timers[0][0] <= now:
            self._ready.append(heappop(timers)[2])

    def resume(self, process: Process) -> None:
        """End the pause of a process: all that it missed comes at once."""
        process.is_paused = False
        self._ready.extend(process.held)
        process.held.clear()

    # -- futures and tasks

    def create_future(self) -> asyncio.Future[Any]:
        """As asyncio."""
        return _Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """As asyncio."""
        self._tasks_made += 1
        task = _Task(coro, self._tasks_made, loop=self, **options)
        self._tasks.append(task)
        if len(self._tasks) > _MANY_TASKS:
            self._tasks = [task for task in self._tasks if not task.done() or task.has_unseen_exception()]
        return task

    def find_failures(self) -> list[dict[str, Any]]:
        """Return what reached the exception handler, and what will when the tasks that have failed are freed."""
        unseen = [
            {"message": "nobody has asked for the exception of a task", "exception": task.exception(), "task": task}
            for task in self._tasks
            if task.done() and task.has_unseen_exception()
        ]
        return self.failures + unseen

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Keep what went wrong, but for what a dead process has left. It may be freed while another one runs."""
        process = getattr(context.get("future"), "_process", PROCESS.get())
        if not self._has_ended and (process is None or process.is_alive):
            self.failures.append(context)

    def end(self) -> None:
        """Let go of what still waits. Nothing that its `finally` blocks ask for is done."""
        self._has_ended = True
        events._set_running_loop(self)
        try:
            for task in self._tasks:
                if not task.done():
                    _close(cast(Coroutine[Any, Any, Any], task.get_coro()))
        finally:
            events._set_running_loop(None)
            self._real_threads.end()
            self._tasks.clear()
            self._ready.clear()
            self._timers.clear()

    def is_running(self) -> bool:
        """As asyncio."""
        return self._is_running

    def is_closed(self) -> bool:
        """As asyncio."""
        return self._has_ended

    def get_debug(self) -> bool:
        """As asyncio."""
        return False

    # -- threads

    def spend(self, seconds: float) -> None:
        """Say, from within work for a thread, that it takes so much longer."""
        self._spent += seconds

    def run_in_executor(  # type: ignore[override]
        self, executor: Executor | None, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Do it soon, in this thread, and give the result later; what one executor was given begins in order."""
        if getattr(executor, "_shutdown", False):
            raise RuntimeError("cannot schedule new futures after shutdown")
        key = (PROCESS.get(), executor)
        if key not in self._threads:
            self._threads[key] = _Threads(getattr(executor, "_max_workers", 1) if self.runs_jobs_in_parallel else 1)
        threads, job = self._threads[key], Job(partial(func, *args), self.create_future())
        if len(threads.running) < threads.count:
            seconds = self._thread_seconds()
            if seconds == 0 and _is_from_to_thread(func):
                return self._run_in_real_thread(job.work)
            threads.running.append(job)
            self.call_later(seconds + self.job_delay(executor), self._work, threads, job)
        else:
            threads.waiting.append(job)
        return job.done

    def _run_in_real_thread(self, work: Callable[[], T]) -> asyncio.Future[T]:
        """There it can wait for the loop, as with `asyncio.run_coroutine_threadsafe`."""
        done: Future[T] = Future()
        done.set_running_or_notify_cancel()
        result = asyncio.wrap_future(done, loop=self)

        def run() -> None:
            try:
                done.set_result(work())
            except BaseException as error:
                done.set_exception(error)

        self._has_real_threads = True
        self._real_threads.start(run)
        return result

    def _work(self, threads: _Threads, job: Job) -> None:
        result: object = None
        failure: Exception | None = None
        job.has_begun = not job.done.cancelled()
        self._spent, self.job = self._thread_seconds(), job
        try:
            result = job.work()
        except Exception as error:
            failure = error
        finally:
            self.job = None
        self.call_later(self._spent, self._end_job, threads, job, result, failure)

    def _end_job(self, threads: _Threads, job: Job, result: object, failure: Exception | None) -> None:
        job.has_ended = True
        threads.running.remove(job)
        if threads.waiting:
            threads.running.append(following := threads.waiting.popleft())
            self.call_soon(self._work, threads, following, context=following.context)
        if job.done.cancelled():
            return
        if failure is not None:
            job.done.set_exception(failure)
        else:
            job.done.set_result(result)

    def tasks_of(self, process: Process) -> list[asyncio.Task[Any]]:
        """Return the tasks of a process that have not ended."""
        return [task for task in self._tasks if task._process is process and not task.done()]

    def threads_of(self, process: Process) -> list[str]:
        """Describe the jobs of a process that have not ended, and its executors that were not shut down."""
        found = []
        for (owner, executor), threads in self._threads.items():
            if owner is process:
                jobs = [
                    job for job in (*threads.running, *threads.waiting) if job.has_begun or not job.done.cancelled()
                ]
                found += [f"the job {getattr(job.work.func, '__qualname__', '')}" for job in jobs]
                if not getattr(executor, "_shutdown", True):
                    found.append(f"the threads for {getattr(executor, '_thread_name_prefix', '')}")
        return found

    # -- the network

    def add_reader(  # type: ignore[override]
        self, fd: Any, callback: Callable[..., object], *args: Any
    ) -> None:
        """Call `callback` whenever somebody waits at a listening socket."""
        fd.watch(lambda: callback(*args))

    def remove_reader(self, fd: Any) -> bool:
        """Call nobody any more."""
        fd.watch(None)
        return True

    async def sock_connect(self, sock: Any, address: Any) -> None:
        """Connect a virtual socket. Raises OSError."""
        await self.network.connect(sock, address)

    async def create_connection(
        self, protocol_factory: Callable[[], Any], host: Any = None, port: Any = None, *, sock: Any = None, **more: Any
    ) -> tuple[asyncio.Transport, Any]:
        """As asyncio, without TLS; `host` is a number."""
        if sock is None:
            sock = self.network.make_socket(socket.AF_INET)
            await self.network.connect(sock, (host, port))
        return self.network.attach(sock, protocol_factory, **more)

    async def connect_accepted_socket(
        self, protocol_factory: Callable[[], Any], sock: Any, **more: Any
    ) -> tuple[asyncio.Transport, Any]:
        """As asyncio, without TLS."""
        return self.network.attach(sock, protocol_factory, **more)

    async def create_server(
        self, protocol_factory: Callable[[], Any], host: Any = None, port: Any = None, **more: Any
    ) -> Any:
        """As asyncio, without TLS; `host` is a number."""
        return self.network.serve(protocol_factory, (host, port), **more)


def _is_from_to_thread(work: object) -> bool:
    """`asyncio.to_thread` wraps its work in `Context.run`."""
    return isinstance(work, partial) and isinstance(getattr(work.func, "__self__", None), Context)


def _close(coroutine: Coroutine[Any, Any, Any]) -> None:
    """End a coroutine that waits, also one that goes on instead."""
    for _ in range(_MOST_ENDINGS):
        if getattr(coroutine, "cr_frame", None) is None:
            return
        with suppress(BaseException):
            coroutine.close()
