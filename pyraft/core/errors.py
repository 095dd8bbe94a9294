"""The errors that the library raises on purpose, and who must handle each.

    RaftError
    ├─ ConfigError (also ValueError)      the programmer: fix the configuration
    ├─ StepError                          the transport: drop the message; the node is unchanged
    │  ├─ LocalMessageError                 a node-internal message type came from the network
    │  ├─ PeerNotFoundError                 a response from a node that is not a member
    │  └─ InvalidMessageError (.reason)     inconsistent, wrongly addressed, or claims what its sender cannot know
    ├─ ProposalDroppedError (.reason)     the client: the proposal never entered the log; retry later or elsewhere
    ├─ ReadDroppedError (.reason)         the client: the read never left this node
    ├─ ConfChangeError                    the code that applies membership changes: the change is impossible
    ├─ MisuseError                        the programmer: a method was called at the wrong time
    ├─ StorageError                       raised by a Storage; the core handles four subclasses
    ├─ NodeFailedError (.cause)           the operator: an earlier error stopped the node permanently
    └─ InvariantError                     a bug or a corrupt disk: the node has stopped permanently

The last two errors, and a StorageError that the core does not handle, mean that the node has stopped. After any other
error, the node is unchanged and continues to work. This module is never compiled, so that applications can subclass the
errors.
"""

from __future__ import annotations

from enum import Enum

from raftpb.errors import DecodeError, EncodeError, InvalidMessageError, InvalidReason, RaftError, StepError
from raftpb.message import Message

__all__ = [
    "CompactedError",
    "ConfChangeError",
    "ConfigError",
    "DecodeError",
    "DropReason",
    "EncodeError",
    "ForwardedProposalDroppedError",
    "InvalidMessageError",
    "InvalidReason",
    "InvariantError",
    "LocalMessageError",
    "MisuseError",
    "NodeFailedError",
    "PeerNotFoundError",
    "ProposalDroppedError",
    "RaftError",
    "ReadDropReason",
    "ReadDroppedError",
    "SnapshotOutOfDateError",
    "SnapshotUnavailableError",
    "StepError",
    "StorageError",
    "UnavailableError",
]


class ConfigError(RaftError, ValueError):
    """The configuration is invalid. Correct the option that `field` names."""

    def __init__(self, field: str, detail: str) -> None:
        super().__init__(f"Config.{field}: {detail}")
        self.field = field
        self.detail = detail

    def __reduce__(self) -> tuple[type, tuple[str, str]]:
        return (type(self), (self.field, self.detail))


class LocalMessageError(StepError):
    """A message of a type that only travels inside a node came from the network (etcd ErrStepLocalMsg)."""

    def __init__(self, message: Message) -> None:
        super().__init__(f"{message.type} from {message.from_} never comes from the network; was a port shared?")
        self.message = message

    def __reduce__(self) -> tuple[type, tuple[Message]]:
        return (type(self), (self.message,))


class PeerNotFoundError(StepError):
    """A response came from a non-member, such as a node that was just removed (etcd ErrStepPeerNotFound)."""

    def __init__(self, message: Message) -> None:
        super().__init__(f"{message.type} from {message.from_}, which is not a member here")
        self.message = message

    def __reduce__(self) -> tuple[type, tuple[Message]]:
        return (type(self), (self.message,))


class DropReason(Enum):
    """Reasons why a proposal did not enter the log."""

    NO_LEADER = "no leader is known; wait for Ready.soft_state to name one and propose again"
    CAMPAIGNING = "this node is campaigning; wait for the election to end and propose again"
    FORWARDING_DISABLED = "this node is not the leader and does not forward; propose on the leader"
    NOT_MEMBER = "the leader has been removed from the configuration; propose on the next leader"
    TRANSFERRING = "leadership is being transferred; propose again when it has settled"
    UNCOMMITTED_LIMIT = "too many bytes are waiting to be committed; slow down and propose again"
    TOO_LARGE = "the data is larger than Config.max_entry_size; split it"


class ProposalDroppedError(RaftError):
    """The proposal never entered the log, so you can safely retry it (etcd ErrProposalDropped)."""

    def __init__(self, reason: DropReason) -> None:
        super().__init__(f"proposal dropped: {reason.value}")
        self.reason = reason

    def __reduce__(self) -> tuple[type, tuple[DropReason]]:
        return (type(self), (self.reason,))


class ForwardedProposalDroppedError(ProposalDroppedError, StepError):
    """A proposal that another node forwarded here was dropped.

    The transport should count it and continue. The protocol cannot notify the proposer, which needs a timeout.
    """


class ReadDropReason(Enum):
    """Reasons why a read was not, or will not be, answered."""

    NO_LEADER = "no leader is known; ask again when one is"
    CAMPAIGNING = "this node is campaigning; ask again when the election has ended"
    TOO_MANY = "Config.max_pending_reads reads are waiting already; ask again later"
    ROLE_CHANGED = "this node stopped leading before the read was confirmed; ask again"


class ReadDroppedError(RaftError):
    """The read request was dropped on this node. You can retry it."""

    def __init__(self, reason: ReadDropReason) -> None:
        super().__init__(f"read dropped: {reason.value}")
        self.reason = reason

    def __reduce__(self) -> tuple[type, tuple[ReadDropReason]]:
        return (type(self), (self.reason,))


class ConfChangeError(RaftError, ValueError):
    """The membership change is impossible in the current configuration. Nothing was changed.

    Your application must decide whether it accepts a change before it applies the entry.
    """


class MisuseError(RaftError):
    """A method was called at the wrong time, such as `ready()` twice without `advance()`. Correct the caller."""


class StorageError(RaftError):
    """A storage operation failed.

    The node stops, unless the error is a `CompactedError`, `UnavailableError`, `SnapshotOutOfDateError` or
    `SnapshotUnavailableError`. Fix the cause before you restart it.
    """


class CompactedError(StorageError):
    """The requested log entry has been compacted, and a snapshot covers it (etcd ErrCompacted)."""

    def __init__(self, detail: str = "the requested index lies below the first index of the log") -> None:
        super().__init__(detail)


class UnavailableError(StorageError):
    """The requested log entry is beyond the end of the log (etcd ErrUnavailable)."""

    def __init__(self, detail: str = "the requested index lies beyond the last index of the log") -> None:
        super().__init__(detail)


class SnapshotOutOfDateError(StorageError):
    """The snapshot is not newer than the stored one (etcd ErrSnapOutOfDate)."""

    def __init__(self, detail: str = "a snapshot at or above the requested index is already there") -> None:
        super().__init__(detail)


class SnapshotUnavailableError(StorageError):
    """A snapshot is being made; the core asks again later (etcd ErrSnapshotTemporarilyUnavailable)."""

    def __init__(self, detail: str = "the snapshot is not ready yet; it will be asked for again") -> None:
        super().__init__(detail)


class NodeFailedError(RaftError):
    """The node has stopped permanently. `cause` is an `InvariantError` or an exception from the storage.

    Fix the cause, then create a new node from the data on disk.
    """

    def __init__(self, cause: BaseException) -> None:
        super().__init__(f"this node stopped at an earlier {type(cause).__name__}: {cause}")
        self.cause = cause

    def __reduce__(self) -> tuple[type, tuple[BaseException]]:
        return (type(self), (self.cause,))


class InvariantError(RaftError):
    """A Raft invariant was violated, because of a bug or because a disk lost or changed durable data.

    The node has stopped permanently, and every later call raises `NodeFailedError`. Please report this error.
    """
