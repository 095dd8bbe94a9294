"""The client's errors. The class of each says whether the request may have changed anything."""

from __future__ import annotations


class RefusedError(Exception):
    """The request has changed nothing, and never will."""


class UnavailableError(RefusedError):
    """The node could not serve the request; another one may."""


class ConditionFailedError(RefusedError):
    """A write's condition is false. `failed` is its position, and `revision` its key's current revision (0 if
    absent).
    """

    def __init__(self, reason: str, failed: int, revision: int) -> None:
        super().__init__(reason)
        self.failed = failed
        self.revision = revision


class LeaseNotFoundError(RefusedError):
    """The lease is unknown, or has ended."""


class HistoryLostError(RefusedError):
    """The requested changes are no longer kept. `oldest` is the oldest revision from which a watch can start."""

    def __init__(self, reason: str, oldest: int) -> None:
        super().__init__(reason)
        self.oldest = oldest


class UnknownOutcomeError(Exception):
    """No definite response arrived. A write may have happened or may still happen; a read has simply failed."""


class SessionExpiredError(UnknownOutcomeError):
    """The session has expired. This attempt changed nothing, but an earlier attempt may have."""


class UnauthorizedError(RefusedError):
    """The node requires a token, and none was sent or it is unknown."""


class ForbiddenError(RefusedError):
    """The node knows the token, but does not permit this request."""


class ProtocolError(Exception):
    """The node sent an invalid response, which leaves it unknown whether a write happened."""


class BadRequestError(ProtocolError, RefusedError):
    """The node rejected a malformed request, and the message says what it expected. Nothing was changed."""


class TurnedAwayError(BadRequestError):
    """A proxy has refused the request in a way that may pass: it has no route to the store, or is busy."""
