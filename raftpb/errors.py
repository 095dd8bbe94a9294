"""The library's base exceptions, and the errors for invalid messages.

They are defined here because the codec, the lowest layer, raises them too. A transport needs only one `except
StepError` around decoding and stepping a message. Whatever a peer sends, the node is unchanged when such an error is
raised.
"""

from enum import Enum
from typing import Any, NoReturn


def reduce_error(error: BaseException) -> tuple[Any, ...]:
    """Implement `__reduce__` for an exception whose `__init__` does not accept its `args`.

    `pickle` and `copy` then preserve the exception's class, text and attributes.
    """
    return _new_error, (type(error), error.args), vars(error)


def _new_error(kind: type[BaseException], args: tuple[object, ...]) -> BaseException:
    error = kind.__new__(kind)
    error.args = args
    return error


class RaftError(Exception):
    """Base of every error that this library raises on purpose."""


class StepError(RaftError):
    """A message was refused. The node is unchanged and keeps running, so count the message and drop it."""


class InvalidReason(Enum):
    """The reason why a message was rejected as invalid."""

    MALFORMED = "malformed"
    """The message cannot be decoded, has a number out of range, or has a type that the method does not accept."""

    WRONG_DESTINATION = "wrong destination"
    """The message is addressed to another node."""

    BAD_SENDER = "bad sender"
    """The sender is missing, is a storage thread, or is this node itself. Three message types may name this node as
    their sender. `MsgProp` and `MsgReadIndex` can be forwarded back to their origin, and `MsgTransferLeader` uses the
    sender field for the target of the transfer.
    """

    ZERO_TERM = "term is zero"
    """The message has no term. etcd/raft would treat it as a local message."""

    UNEXPECTED_TERM = "unexpected term"
    """A `MsgProp` or `MsgReadIndex` has a term, although these types never carry one."""

    TERM_JUMP = "term too far ahead"
    """The term is more than 2^32 above this node's term. The check also covers pre-votes and their responses. It
    prevents a message from using up the terms that later elections need. A new node, whose term is 0, can join any
    group with a term up to 2^32.
    """

    BAD_PROPOSAL = "bad proposal"
    """A `MsgProp` has no entries, entries that already have a position in the log, or a membership change that cannot
    be decoded.
    """

    BAD_ENTRIES = "bad entries"
    """A `MsgApp` has gaps, decreasing terms, entries from a later term than the leader's, or a membership change that
    cannot be decoded.
    """

    BAD_CONTEXT = "bad context"
    """The context of a heartbeat or heartbeat response is longer than 256 bytes, or that of a forwarded read is not 1
    to 256 bytes long. A leader also refuses a heartbeat response in its own term if it never issued the context. Such a
    response does not count as a sign that the follower is alive.
    """

    BAD_ACK = "bad acknowledgement"
    """A follower acknowledges an index beyond the end of this leader's log."""

    BAD_SNAPSHOT = "bad snapshot"
    """A `MsgSnap` has no snapshot. The reason is also given if the snapshot is from a later term than the leader's, has
    an impossible configuration, or contradicts a committed entry. In the last case, etcd/raft would replace its
    committed log.
    """


class InvalidMessageError(StepError):
    """The message is inconsistent, wrongly addressed, or claims what its sender cannot know. `reason` says which."""

    def __init__(self, reason: InvalidReason, detail: str) -> None:
        super().__init__(f"{reason.value}: {detail}")
        self.reason = reason
        self.detail = detail

    def __reduce__(self) -> tuple[type, tuple[InvalidReason, str]]:
        return (type(self), (self.reason, self.detail))


class DecodeError(InvalidMessageError, ValueError):
    """The bytes cannot be decoded: they are truncated, too long, nested too deeply, or have an unknown enum value."""

    def __init__(self, detail: str) -> None:
        super().__init__(InvalidReason.MALFORMED, detail)

    def __reduce__(self) -> tuple[type, tuple[str]]:  # type: ignore[override]
        return (type(self), (self.detail,))


class EncodeError(RaftError, ValueError):
    """A number is outside the range of the wire format, 0 to 2^63 - 1. Correct the value."""


def with_cause(error: BaseException, cause: BaseException | None) -> BaseException:
    """Set `error.__cause__` and return the error. Compiled modules need this because mypyc drops `raise ... from`."""
    error.__cause__ = cause
    return error


def refuse_type(name: str, value: object, expected: str) -> NoReturn:
    """Raise TypeError in the interpreted build. The compiled one has refused the value before it gets here."""
    raise TypeError(f"{name} is {type(value).__name__}; expected {expected}, so convert it first")
