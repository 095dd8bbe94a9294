"""ProgramLoop: the virtual event loop, with the rest of asyncio's interface that a user's program may call.

Each call is either simulated, ignored because it cannot matter here, or refused with advice.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from concurrent.futures import Executor
from contextvars import Context
from functools import partial
from itertools import count
from typing import Any, Final, TypeVar, cast

from rafttest.loop_sim.network import Server, resolve
from rafttest.loop_sim.report import Report
from rafttest.virtual.loop import Step, VirtualLoop
from rafttest.virtual.network import VirtualSocket
from rafttest.virtual.process import PROCESS, Process

T = TypeVar("T")

USE_STREAMS: Final = "Use pyraft.io.Transport, or asyncio's streams or protocols over TCP."
REPLACE_IT: Final = "Let your Program pass the node a substitute for that part."
NO_TLS: Final = "TLS was left out, because the virtual network has none."

_REFUSED: Final = {
    ("uses datagrams", USE_STREAMS): "create_datagram_endpoint sock_recvfrom sock_recvfrom_into sock_sendto",
    ("uses a Unix socket", USE_STREAMS): "create_unix_connection create_unix_server",
    ("uses a real socket", USE_STREAMS): "sock_accept sock_recv sock_recv_into sock_sendall sock_sendfile sendfile",
    ("starts TLS on an open connection", "Pass ssl= when you connect or listen, or leave TLS out."): "start_tls",
    ("starts a process", REPLACE_IT): "subprocess_exec subprocess_shell",
    ("waits for a file descriptor", REPLACE_IT): "add_writer remove_writer connect_read_pipe connect_write_pipe",
    ("runs or stops the event loop", "Let Program.start return your main coroutine."): "run_forever stop close",
}
_IGNORED: Final = "set_debug set_default_executor set_exception_handler set_task_factory"

_DEFAULT_EXECUTOR: Final = cast(Executor, type("DefaultExecutor", (), {"_max_workers": 4})())
_UPTIME_SECONDS: Final = 1000.0
"""Offset between the monotonic clocks of consecutive machines."""
_ROUNDING_SECONDS: Final = 1e-9
"""Added to each timer, so that rounding cannot fire it before its deadline on the process's clock."""
_RETRIEVAL_SECONDS: Final = 1.0
"""A task's exception counts as unhandled if nobody has retrieved it this long after the task has ended."""


class _Future(asyncio.Future[Any]):
    """A future hashed by serial number rather than address, so that set order is deterministic."""

    serial = 0

    def __hash__(self) -> int:
        return self.serial


class ProgramLoop(VirtualLoop):
    """The one event loop of all nodes. `errors` are the exceptions that a node's background task may end with."""

    report: Report
    runs_jobs_in_parallel = True

    def __init__(self, thread_seconds: Callable[[], float], errors: tuple[type[Exception], ...]) -> None:
        super().__init__(thread_seconds)
        self.signal_handlers: dict[tuple[Process | None, int], Callable[[], object]] = {}
        self._expected_errors: tuple[type[Exception], ...] = (OSError, EOFError, *errors)
        """OSError and EOFError are expected because they signal a broken connection."""
        self._future_serials = count(1)
        for (action, advice), names in _REFUSED.items():
            for name in names.split():
                setattr(self, name, partial(self._refuse, action, advice))
        for name in _IGNORED.split():
            setattr(self, name, lambda _: None)

    def _refuse(self, action: str, advice: str, *_: object, **__: object) -> None:
        self.report.refuse(action, advice)

    # -- time

    def _time_of(self, process: Process | None) -> float:
        return self.now if process is None else self.now + _UPTIME_SECONDS * process.machine

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Step:
        """Schedule a callback for a time on the clock of its process."""
        process = PROCESS.get() if context is None else context.get(PROCESS)
        ahead = 0.0 if process is None else _UPTIME_SECONDS * process.machine - _ROUNDING_SECONDS
        step = super().call_at(when - ahead, callback, *args, context=context)
        step.time = when
        return step

    # -- tasks and their exceptions

    def create_future(self) -> asyncio.Future[Any]:
        future = _Future(loop=self)
        future.serial = next(self._future_serials)
        return future

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """Start a task, and report its exception if nobody retrieves it."""
        task = super().create_task(coro, **options)
        task.add_done_callback(self._check_task)
        return task

    def _check_task(self, task: Any, is_overdue: bool = False) -> None:
        if not task.has_unseen_exception():
            return
        if is_overdue:
            self.call_exception_handler({"exception": task.exception()})
        else:
            self.call_later(_RETRIEVAL_SECONDS, self._check_task, task, True)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """End the run for an exception that asyncio would only log, unless it is an expected one."""
        error, process = context.get("exception"), PROCESS.get() or context.get("process")
        if error is None or process is None or not process.is_alive:
            return
        if isinstance(error, self._expected_errors):
            self.report.note_log(process.machine, f"unhandled {error!r}")
        else:
            self.report.fail_by_exception(error, process.machine)

    def add_signal_handler(self, sig: int, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        """Store the handler for a simulated shutdown, without installing it in the real process."""
        self.signal_handlers[PROCESS.get(), sig] = partial(callback, *args)

    def remove_signal_handler(self, sig: int) -> bool:
        return self.signal_handlers.pop((PROCESS.get(), sig), None) is not None

    # -- threads

    def run_in_executor(  # type: ignore[override]
        self, executor: Executor | None, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run a job in this thread after a random delay. Jobs of the default executor may overtake each other."""
        return super().run_in_executor(executor or _DEFAULT_EXECUTOR, func, *args)

    def call_soon_threadsafe(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Step:
        """Schedule a callback. No locking is needed, because simulated jobs run in the loop's thread."""
        return self.call_soon(callback, *args, context=context)

    # -- the network

    def add_reader(self, fd: Any, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        """Watch a listening socket of `pyraft.io`. A real file descriptor is refused."""
        if not isinstance(fd, VirtualSocket):
            self.report.refuse("waits for a file descriptor", REPLACE_IT)
        super().add_reader(fd, callback, *args)

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> list[Any]:
        """Resolve a name without asking a name server."""
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (resolve(host), int(port or 0)))]

    async def create_connection(
        self, protocol_factory: Callable[[], Any], host: Any = None, port: Any = None, *, sock: Any = None, **more: Any
    ) -> tuple[asyncio.Transport, Any]:
        """Connect over the virtual network."""
        make_protocol = self._checked(protocol_factory, more)
        return await super().create_connection(make_protocol, resolve(host), int(port or 0), sock=sock)

    async def create_server(
        self, protocol_factory: Callable[[], Any], host: Any = None, port: Any = None, **more: Any
    ) -> Any:
        """Listen on the virtual network."""
        host = host[0] if isinstance(host, list | tuple) else host
        return Server(await super().create_server(self._checked(protocol_factory, more), resolve(host), int(port or 0)))

    def _checked(self, protocol_factory: Callable[[], Any], options: dict[str, Any]) -> Callable[[], Any]:
        if options.get("ssl"):
            self.report.note_unchecked(NO_TLS)

        def make_protocol() -> Any:
            protocol = protocol_factory()
            if not hasattr(protocol, "data_received"):
                self.report.refuse("uses a BufferedProtocol", "Use asyncio.Protocol or streams.")
            return protocol

        return make_protocol
