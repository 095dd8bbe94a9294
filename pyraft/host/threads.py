"""BlockingHost: a host for programs that do not run an event loop, and for several threads.

    with BlockingHost(options) as host:
        group = host.open_group("counter", Counter())
        value = group.propose(b"+1").result()

The host runs on an event loop in a thread of its own. Every method may be called from any other thread; those that ask
a group for something return a `concurrent.futures.Future`.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import suppress
from types import TracebackType
from typing import Any, Final, TypeVar

from pyraft.host.errors import NotServedError
from pyraft.host.group import Group, GroupStatus
from pyraft.host.host import Host
from pyraft.host.machine import StateMachine
from pyraft.host.membership import Members
from pyraft.host.options import HostOptions

T = TypeVar("T")

_SECONDS_TO_END: Final = 1.0
"""The time that is left to a call when the host is closed; the host's own end at once."""


class BlockingHost:
    """A host that runs in its own thread."""

    def __init__(self, options: HostOptions) -> None:
        """Start it. Raises as `Host.open`."""
        self._loop = asyncio.new_event_loop()
        self._is_open = True
        """Calls are taken; changed and looked at under the lock, so that none is left behind."""
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._run, name="host", daemon=True)
        self._thread.start()
        try:
            self.host = self.call(Host.open(options)).result()
        except BaseException:
            self._stop()
            raise

    def __enter__(self) -> BlockingHost:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def call(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Run a coroutine on the host's event loop. It is cancelled when the host is closed. Raises NotServedError if
        the host is already closed.
        """
        with self._lock:
            if self._is_open:
                return asyncio.run_coroutine_threadsafe(work, self._loop)
        work.close()
        raise NotServedError("the host is closed", may_still_happen=False)

    def open_group(self, name: str, machine: StateMachine, **more: Any) -> BlockingGroup:
        """Open a group, and wait for it; as `Host.open_group`. The state machine is called in the host's thread."""
        return BlockingGroup(self, self.call(self.host.open_group(name, machine, **more)).result())

    def close(self) -> None:
        """Close all groups and stop the node; wait until this is done."""
        try:
            closing = self.call(self.host.close())
        except NotServedError:
            self._thread.join()  # another thread closes it, or has done so
            return
        try:
            closing.result()
        finally:
            self._stop()

    def _stop(self) -> None:
        with self._lock:
            if self._is_open:
                self._is_open = False
                self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    def _run(self) -> None:
        """Run the loop until it is stopped, and end what was called until then."""
        loop = self._loop
        try:
            loop.run_forever()
        except BaseException:  # somebody has called sys.exit() here
            with self._lock:
                self._is_open = False
            if hasattr(self, "host"):
                loop.run_until_complete(self.host.close())
            raise
        finally:
            self._end(loop)

    @staticmethod
    def _end(loop: asyncio.AbstractEventLoop) -> None:
        loop.run_until_complete(asyncio.sleep(0))  # calls that came just before are tasks then
        while tasks := asyncio.all_tasks(loop):
            loop.run_until_complete(asyncio.wait(tasks, timeout=_SECONDS_TO_END))
            for task in tasks:
                task.cancel()
        loop.run_until_complete(asyncio.sleep(0))  # whoever called is informed
        loop.close()


class BlockingGroup:
    """A group that can be used from any thread except the host's."""

    def __init__(self, host: BlockingHost, group: Group) -> None:
        """Use `BlockingHost.open_group`."""
        self.group = group
        self._host = host

    def propose(self, data: bytes, **more: Any) -> Future[bytes]:
        """As `Group.propose`; returns a future, so that you can send several requests at a time."""
        return self._host.call(self.group.propose(data, **more))

    def read(self, look: Callable[[], T], **more: Any) -> Future[T]:
        """Wait as `Group.read` does, then call `look` and return a future of its result. `look` runs in the host's
        thread, so the state does not change during the call.
        """

        async def read() -> T:
            await self.group.read(**more)
            return look()

        return self._host.call(read())

    def change(self, **more: Any) -> Future[Members]:
        """As `Group.change`."""
        return self._host.call(self.group.change(**more))

    def backup(self, *, max_age: float = 0.0) -> Iterator[bytes]:
        """As `Group.backup`; waits for each piece."""
        pieces = self.group.backup(max_age=max_age)

        async def take() -> bytes:
            return await anext(pieces, b"")

        try:
            while piece := self._host.call(take()).result():
                yield piece
        finally:
            with suppress(NotServedError):  # the host is closed
                self._host.call(pieces.aclose())

    def announce(self, name: str, level: int = 1) -> None:
        """As `Group.announce`."""

        async def announce() -> None:
            self.group.announce(name, level)

        self._host.call(announce()).result()

    def supported(self, name: str) -> int:
        """As `Group.supported`."""

        async def supported() -> int:
            return self.group.supported(name)

        return self._host.call(supported()).result()

    def status(self) -> GroupStatus:
        """As `Group.status`."""

        async def status() -> GroupStatus:
            return self.group.status()

        return self._host.call(status()).result()
