"""The errors that `AdminClient` raises. Their class says whether the request may have taken effect."""

from __future__ import annotations


class AdminError(Exception):
    """The base class of the errors that `AdminClient` raises. Its `code` attribute identifies the cause."""

    def __init__(self, reason: str, code: str = "") -> None:
        super().__init__(reason)
        self.code = code


class RefusedError(AdminError):
    """The request is not allowed or not possible, and was not carried out. Another attempt would be refused too."""


class UnavailableError(AdminError):
    """No node or no quorum answers, and nothing was changed. Try again later."""


class UnknownOutcomeError(AdminError):
    """The change may have happened, or may still happen. Repeat the call: a completed change is not made twice."""
