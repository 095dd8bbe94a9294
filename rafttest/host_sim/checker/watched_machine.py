"""Watched machines: an application's state machine, wrapped so that a History sees all its calls.

Each request begins with its number, and each snapshot with the number of its requests and the version in force. The
application sees none of these, and no request that raises the version.

`DurableWatchedMachine` keeps the state on the virtual disk, as a DurableStateMachine does.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from pyraft.host import HasDigest, Request, SnapshotReader, SnapshotWriter, StateMachine, Versions
from pyraft.host.machine_kinds import is_async
from rafttest.host_sim.application import UnsupportedMachineError
from rafttest.host_sim.checker.history import History
from rafttest.virtual.database import Database
from rafttest.virtual.process import Process

_NUMBER: Final = 8
_FILE: Final = "state"


def numbered(number: int, data: bytes) -> bytes:
    """Return what is proposed for a request."""
    return number.to_bytes(_NUMBER) + data


class Watched:
    """The state machine of one member in one process."""

    versions = Versions(newest=3)

    def __init__(self, inner: StateMachine, history: History, process: Process) -> None:
        self.inner = inner
        self.place = 0
        """The number of requests that were applied."""
        self.version = 1
        self.is_in_call = False
        """An `async def apply` is waiting."""
        self.on_use: Callable[[str], None] = lambda _: None
        """Is called with the name of each call of the host."""
        self.on_applied: Callable[[int], None] = lambda _: None
        """Is called with the number of requests that the application has just applied."""
        self.on_upgrade: Callable[[], None] = lambda: None
        self._history = history
        self._process = process

    def apply(self, requests: Sequence[Request]) -> Sequence[bytes]:
        """As StateMachine."""
        self.on_use("apply")
        raised = [self.versions.requested(request.data) for request in requests]
        if (version := max(filter(None, raised), default=0)) > self.version:
            self.version = version
            self.on_upgrade()
        replies = iter(self._apply([one for one, to in zip(requests, raised, strict=True) if to is None]))
        return [next(replies) if to is None else b"" for to in raised]

    def _apply(self, requests: Sequence[Request]) -> Sequence[bytes]:
        if not requests:
            return []
        numbers = [int.from_bytes(request.data[:_NUMBER]) for request in requests]
        bare = [Request(request.index, request.term, request.data[_NUMBER:]) for request in requests]
        replies = self.inner.apply(bare)
        if self._process.is_alive:
            self._history.apply(self._process.machine, self.place, list(zip(numbers, bare, strict=True)), replies)
        self.place += len(requests)
        self.on_applied(len(requests))
        return replies

    def keep(self) -> Callable[[], bytes]:
        """Keep the present state; the function that is returned encodes it."""
        head, encode = self.place.to_bytes(_NUMBER) + self.version.to_bytes(1), self.inner.capture()
        return lambda: head + encode()

    def take(self, data: bytes) -> None:
        """Replace the state by an encoded one."""
        self.inner.install(data[_NUMBER + 1 :])
        self.place, self.version = int.from_bytes(data[:_NUMBER]), data[_NUMBER]


class WatchedMachine(Watched):
    """A StateMachine."""

    def capture(self) -> Callable[[], bytes]:
        """As StateMachine."""
        self.on_use("capture")
        encode = self.keep()

        def write() -> bytes:
            self.on_use("the function of capture")
            return encode()

        return write

    def install(self, data: bytes) -> None:
        """As StateMachine."""
        self.on_use("install")
        self.versions.check(data[_NUMBER])
        self.take(data)


class FileWatchedMachine(Watched):
    """A FileStateMachine whose state is in memory."""

    def capture(self) -> _Captured:
        """As FileStateMachine."""
        self.on_use("capture")
        return _Captured(self.keep(), self.on_use)

    def install_files(self, reader: SnapshotReader) -> None:
        """As FileStateMachine."""
        self.on_use("install_files")
        with reader.open(_FILE) as file:
            data = file.read()
        self.versions.check(data[_NUMBER])
        self.take(data)


class DurableWatchedMachine(Watched):
    """A DurableStateMachine, whose state is in `database`. It leaves the check of its version to the host."""

    def __init__(self, inner: StateMachine, history: History, process: Process, database: Database) -> None:
        super().__init__(inner, history, process)
        self._database = database
        self._new = self.keep()()
        self._take_committed()

    def apply(self, requests: Sequence[Request]) -> Sequence[bytes]:
        """As StateMachine."""
        self._database.check_use("a request is applied")
        return super().apply(requests)

    def saved(self) -> bytes:
        """As DurableStateMachine."""
        self.on_use("saved")
        return self._database.saved

    def save(self, saved: bytes) -> None:
        """As DurableStateMachine. A database undoes what it could not commit."""
        self.on_use("save")
        try:
            self._database.commit(saved, self.keep()())
        except OSError:
            self._take_committed()
            raise

    def _take_committed(self) -> None:
        self.take(self._database.state or self._new)

    def sync(self) -> None:
        """As DurableStateMachine."""
        self.on_use("sync")
        self._database.sync()

    def capture(self) -> _Captured:
        """As FileStateMachine."""
        self._database.check_use("the state is captured")
        self.on_use("capture")
        state = self._database.state
        return _Captured(lambda: state, self.on_use)

    def install_files(self, reader: SnapshotReader) -> None:
        """As FileStateMachine."""
        self.on_use("install_files")
        state = reader.read(_FILE)
        self._database.replace(reader.saved, state)
        self.take(state)


class _Captured:
    """A captured state, which is encoded only when it is written."""

    def __init__(self, encode: Callable[[], bytes], on_use: Callable[[str], None]) -> None:
        self._encode = encode
        self._on_use = on_use

    def write(self, writer: SnapshotWriter) -> None:
        """As Capture."""
        self._on_use("Capture.write")
        with writer.open(_FILE) as file:
            file.write(self._encode())

    def close(self) -> None:
        """As Capture."""
        self._on_use("Capture.close")


class WithDigest(Watched):
    """One whose application has digests."""

    def digest(self) -> bytes:
        """As HasDigest."""
        self.on_use("digest")
        assert isinstance(self.inner, HasDigest)
        return self.inner.digest()


class _PlainWithDigest(WithDigest, WatchedMachine):
    """A StateMachine with digests."""


class _FilesWithDigest(WithDigest, FileWatchedMachine):
    """A FileStateMachine with digests."""


class _DurableWithDigest(WithDigest, DurableWatchedMachine):
    """A DurableStateMachine with digests."""


def watch(
    inner: StateMachine, history: History, process: Process, database: Database | None, uses_files: bool = False
) -> WatchedMachine | FileWatchedMachine | DurableWatchedMachine:
    """Return `inner` as `history` sees it; with a `database` it is durable. Raises UnsupportedMachineError."""
    if is_async(inner):
        raise UnsupportedMachineError(
            f"{type(inner).__name__}.apply is `async def`, and the simulator cannot run what it awaits; "
            "let make_machine return a state machine with the same logic in a plain `def apply`"
        )
    has_digest = isinstance(inner, HasDigest)
    if database is None and uses_files:
        return (_FilesWithDigest if has_digest else FileWatchedMachine)(inner, history, process)
    if database is None:
        return (_PlainWithDigest if has_digest else WatchedMachine)(inner, history, process)
    return (_DurableWithDigest if has_digest else DurableWatchedMachine)(inner, history, process, database)
