"""StateMachine and Listener: the parts of a group that the application provides.

    log ─> apply(requests) ─> replies          the same on every member
    state ─> capture() ─> bytes ─> install()    snapshots

    StateMachine           small, in memory: a snapshot is one piece of bytes
    FileStateMachine       large: a snapshot is written to files, and read from them, piece by piece
    DurableStateMachine    keeps its state on the disk, and is not replayed from the beginning

Invariant: the state depends only on the log. `apply` uses only the state and its arguments, on every node and in every
version of the program: no clock, no random number, no configuration. The members compare digests of their states
(`pyraft.host.replica.machine.digests`).

Source: thesis §2.1; braft StateMachine.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from pyraft.host.membership import Members
from pyraft.host.snapshots.store import SnapshotReader, SnapshotWriter


@dataclass(slots=True)  # frozen, it would make applying a request a tenth slower
class Request:
    """One committed request, to be read only. `index`, `term`: of its entry; several requests may share one."""

    index: int
    term: int
    data: bytes


class StateMachine(Protocol):
    """The replicated state of one group. Called on the event loop, unless a method says otherwise."""

    def apply(self, requests: Sequence[Request]) -> Sequence[bytes]:
        """Apply committed requests in order; return a reply for each, which its proposer receives.

        Must not raise, because the error would stop every node. Return an error as the reply.
        """
        ...

    def capture(self) -> Callable[[], bytes]:
        """Remember the present state, quickly; return a function that encodes it. That function runs in another thread
        while `apply` changes the state.

        If that cannot be quick, set the attribute `captures_in_thread`: `capture` then runs in a thread too, while
        nothing is applied or read and heartbeats go on. An attribute `snapshot_problem` is shown in the status.
        """
        ...

    def install(self, data: bytes) -> None:
        """Replace the state by the one in a snapshot. Runs in another thread, while the old state may still be read:
        decode first, then replace everything in one assignment. Raises ValueError if `data` is invalid.
        """
        ...


class Capture(Protocol):
    """The state at one moment, while the state machine continues to change."""

    def write(self, writer: SnapshotWriter) -> None:
        """Write the state to files, in another thread. OSError means that there is no snapshot this time; any other
        exception ends the host.
        """
        ...

    def close(self) -> None:
        """Release the remembered state. Called once, on the event loop, after `write`, or if there was no `write`."""
        ...


@runtime_checkable
class FileStateMachine(Protocol):
    """A StateMachine whose state is large. `pyraft.host.large.LargeDict` is most of one in memory."""

    def apply(self, requests: Sequence[Request]) -> Sequence[bytes]:
        """As in StateMachine."""
        ...

    def capture(self) -> Capture:
        """Remember the present state, quickly: the time must not depend on its size."""
        ...

    def install_files(self, reader: SnapshotReader) -> None:
        """Replace the state by the one in a snapshot, in another thread, while the old state may still be read. Raises
        ValueError if it is no snapshot of this machine; let SnapshotDamagedError pass.
        """
        ...


@runtime_checkable
class DurableStateMachine(FileStateMachine, Protocol):
    """A FileStateMachine that keeps its state on the disk.

    `apply` writes within a transaction that stays open; `save` ends it. What is not saved after a crash is applied
    again, from the log. `capture` keeps what was saved last; it is called in another thread, while nothing is applied.
    `install_files` keeps `SnapshotReader.saved` in the same transaction as the new state.

    It may also have a method `reclaim_space() -> bool`, which gives some unused space back to the file system. That is
    called like `save`: after each one, after an installation, and in an idle group for as long as it returns True.
    """

    def saved(self) -> bytes:
        """Return what belongs to the state as it is on the disk: what `save`, or the snapshot, gave last; empty for a
        new state.
        """
        ...

    def save(self, saved: bytes) -> None:
        """Commit what was applied since the last call, together with `saved`: both or nothing. It need not be durable
        yet. Called in another thread, while nothing is applied; the state may be read.
        """
        ...

    def sync(self) -> None:
        """Make durable what was committed before the call, in another thread, while requests are applied. An exception
        ends the host: a second sync does not bring back what a failed one has lost.
        """
        ...


@runtime_checkable
class CanSkip(StateMachine, Protocol):
    """The state machine of a service: if `apply` raises FailedRequestError on every member, the request is skipped. It
    may do so only once all members run a release that knows verdicts (`pyraft.host.replica.skipping`).
    """

    def make_new(self) -> CanSkip:
        """Return another one, which has applied nothing."""
        ...

    def undo(self, twin: CanSkip) -> None:
        """Take what the failed request may have changed from `twin`, which has applied all before it."""
        ...

    def skip(self, request: Request) -> bytes:
        """Return the reply to a request that is skipped."""
        ...


@runtime_checkable
class HasDigest(Protocol):
    """A state machine with a fast digest of its state."""

    def digest(self) -> bytes:
        """Return at most 32 bytes that are the same for equal states, and different for different ones. Called on the
        event loop, about every 1,000 entries, and when the group has become quiet.

        If it covers another part of the state each time, set the attribute `has_partial_digest`: a difference is then
        not forgotten when later digests are equal. If you change what it returns for the same state, raise the
        attribute `digest_version` (an int, 0 by default): members compare only digests of one version.
        """
        ...


class Listener:
    """Events of one group on this node; override the ones that you need. The methods run on the event loop and must
    return quickly. An exception is logged and ignored.

    Source: braft StateMachine's on_leader_start and its like, JRaft's StateMachine.
    """

    def leader_started(self, term: int) -> None:
        """Called when the node leads `term` and has applied everything that was committed before."""

    def leader_stopped(self, term: int) -> None:
        """Called after `leader_started` for `term`, when the node does not lead it any more."""

    def following_started(self, leader: int, term: int) -> None:
        """Called when the node begins to follow `leader`."""

    def following_stopped(self, leader: int) -> None:
        """Called when the node does not follow `leader` any more."""

    def members_changed(self, members: Members) -> None:
        """Called when the members have changed, or the goal that the leader works towards."""

    def snapshot_made(self, index: int) -> None:
        """Called when a snapshot of the state at `index` is on the disk."""

    def snapshot_installed(self, index: int) -> None:
        """Called when the state was replaced by the leader's, as of `index`."""

    def failed(self, error: BaseException) -> None:
        """Called after an unrecoverable error of the host, or of this group alone. It serves no more requests."""

    def closed(self) -> None:
        """Called when the group was closed here, or the host was."""


class Waiter(Protocol):
    """Takes the outcome of a request, once: a future, or an object that costs less. No method may raise."""

    def done(self) -> bool:
        """Return True if it has the outcome, or does not want it any more."""
        ...

    def set_result(self, result: bytes, /) -> None:
        """Take the reply."""
        ...

    def set_exception(self, exception: Exception, /) -> None:
        """Take the reason why there is none."""
        ...
