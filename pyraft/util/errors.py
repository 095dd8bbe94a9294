"""The errors of requests and changes that `pyraft.io` and the host both raise, and their base class."""

from __future__ import annotations

from raftpb.errors import reduce_error


class HostError(Exception):
    """The base class of request, membership, version and group errors."""

    __reduce__ = reduce_error


class NotServedError(HostError):
    """A request was refused or timed out. The attribute `reason` explains why.

    If `may_still_happen` is false, this call will never take effect, and you can repeat it. If it is true, the request
    may have been applied or may be applied later, so a retry is safe only with the same `ClientNumber`. A second call
    of `Client.propose` or of a service's command can apply it twice.
    """

    def __init__(self, reason: str, *, may_still_happen: bool) -> None:
        super().__init__(reason)
        self.reason = reason
        self.may_still_happen = may_still_happen


class ChangeRefusedError(HostError):
    """A change of the membership, the leader or the version is not possible now. The message says why."""
