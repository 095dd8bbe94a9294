"""Captured: a group's state as of one index, kept until it is written."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, cast

from pyraft.host.machine import AsyncStateMachine, Capture, FileStateMachine, Request, StateMachine
from pyraft.host.machine_checks import check_done
from pyraft.host.machine_kinds import uses_files
from pyraft.host.membership import Members
from pyraft.host.snapshots.store import SnapshotReader, SnapshotStore, SnapshotWriter
from raftpb import Snapshot, SnapshotMetadata

_ONE_FILE: Final = "state"


@dataclass(frozen=True, slots=True)
class Captured:
    """A state at the entry with this index and term. `host`: sessions, encoded; `machine`: None if the state machine
    keeps its state itself.
    """

    index: int
    term: int
    members: Members
    host: bytes
    machine: Capture | None

    def write(
        self, store: SnapshotStore, group: int, is_wanted: Callable[[], bool] = lambda: True, most_bytes: int = 0
    ) -> Snapshot:
        """Make a snapshot of it; return what the log shall name. Works in another thread. Raises what the state machine
        does, OSError, also as soon as it is not wanted any more, or exceeds a `most_bytes` other than 0.
        """
        writer = store.begin(group, is_wanted)
        writer.most_bytes = most_bytes
        try:
            if self.machine is not None:
                self.machine.write(writer)
            metadata = SnapshotMetadata(self.members.conf_state, self.index, self.term)
            return writer.finish(metadata, self.members, self.host, self.machine is not None)
        except BaseException:
            writer.abandon()
            raise

    def close(self) -> None:
        """Let go of it."""
        if self.machine is not None:
            self.machine.close()


def with_files(machine: StateMachine | FileStateMachine | AsyncStateMachine) -> FileStateMachine:
    """Return `machine` as one whose snapshots are files."""
    return machine if uses_files(machine) else OnePiece(cast(StateMachine, machine))


class OnePiece:
    """A StateMachine as a FileStateMachine: its snapshot has one file, which is held in memory."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine

    def apply(self, requests: Sequence[Request]) -> Sequence[bytes]:
        """As in FileStateMachine."""
        return self._machine.apply(requests)

    def capture(self) -> Capture:
        """As in FileStateMachine."""
        if not callable(encode := self._machine.capture()):
            raise TypeError(f"expected capture to return a function that returns bytes, got {type(encode).__name__}")
        return _Encoded(encode)

    def install_files(self, reader: SnapshotReader) -> None:
        """As in FileStateMachine."""
        install: Callable[[bytes], object] = self._machine.install
        check_done(install(reader.read(_ONE_FILE)), "install")


class _Encoded:
    """A state that a function encodes."""

    def __init__(self, encode: Callable[[], bytes]) -> None:
        self._encode = encode

    def write(self, writer: SnapshotWriter) -> None:
        data = self._encode()
        try:
            view = memoryview(data)
        except TypeError:
            raise TypeError(f"expected bytes from the function of capture, got {type(data).__name__}") from None
        with view, writer.open(_ONE_FILE) as file:
            file.write(view)

    def close(self) -> None:
        pass
