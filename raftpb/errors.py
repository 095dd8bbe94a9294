"""Errors about what arrives on the wire.

They are the base of the library's error tree, defined here because the codec, which lies below everything else, raises
them too. A transport needs one `except StepError` around decoding and stepping a message: whatever a peer sends, the
node is unchanged when one of these leaves.
"""

from enum import Enum
from typing import Any


def reduce_error(error: BaseException) -> tuple[Any, ...]:
    """Serve as `__reduce__` of an error whose `__init__` does not take its `args`: `pickle` and `copy` then keep its
    class, text and attributes.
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
    """The reason why a message cannot have been sent to this node."""

    MALFORMED = "malformed"
    WRONG_DESTINATION = "wrong destination"
    BAD_SENDER = "bad sender"
    ZERO_TERM = "term is zero"
    UNEXPECTED_TERM = "unexpected term"
    TERM_JUMP = "term too far ahead"
    BAD_PROPOSAL = "bad proposal"
    BAD_ENTRIES = "bad entries"
    BAD_CONTEXT = "bad context"
    BAD_ACK = "bad acknowledgement"
    BAD_SNAPSHOT = "bad snapshot"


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
    """Return `error` with its `__cause__`, for compiled modules: mypyc leaves out the `from` of a `raise`."""
    error.__cause__ = cause
    return error
