"""Errors that only a host and its clients raise. `pyraft.util.errors` has those that they share with `pyraft.io`."""

from __future__ import annotations

from typing import Literal, get_args

from pyraft.util.errors import ChangeRefusedError, HostError, NotServedError
from raftpb.errors import reduce_error

RefusalCode = Literal["argument", "version", "no_space", "too_long"]


class NotLeaderError(NotServedError):
    """The node is not the leader, and you passed `forward=False`. Send the request to the leader.

    `leader` is the leader's id, or 0 if it is unknown. `address` is the leader's address for other nodes, and
    `client_address` is its `HostOptions.client_address`. An unknown address is empty.
    """

    def __init__(self, leader: int, address: str, client_address: str) -> None:
        where = f"node {leader} leads" if leader else "no leader is known"
        super().__init__(f"this node does not lead; {where}", may_still_happen=False)
        self.leader = leader
        self.address = address
        self.client_address = client_address


class TermChangedError(NotServedError):
    """The group is not in the term that you passed as `term`. The request was not applied, and never will be."""

    def __init__(self, expected: int) -> None:
        super().__init__(f"the group is not in term {expected} any more", may_still_happen=False)
        self.expected = expected


class UnknownGroupError(NotServedError):
    """A `Client` timed out, and the last node that it asked has no group of the requested name."""


class RequestRefusedError(ValueError):
    """A request was refused and had no effect.

    The attribute `code` is a fixed string that your code can test, and `reason` is a human-readable explanation.

    You can raise this error in the `check` or `query` function that you pass to `serve_clients`. The `Client` that sent
    the request then raises the error with the same code.

    The code `"argument"` means that the request is invalid, and `"version"` that it needs a newer application version.
    `"no_space"` means that a disk or a quota is full. `"too_long"` means that the answer to a read is too large to
    send; `reason` then begins with its size.
    """

    def __init__(self, code: RefusalCode, reason: str) -> None:
        if code not in get_args(RefusalCode):
            raise TypeError(f"expected one of {get_args(RefusalCode)} as the code, got {code!r}")
        super().__init__(reason)
        self.code = code
        self.reason = reason

    __reduce__ = reduce_error


class SessionExpiredError(HostError):
    """The group has deleted the client's session, or the stored reply to this request.

    The request may have been applied. Register a new session, and read the state to find out.
    """


class MembersChangedError(ChangeRefusedError):
    """The membership has changed since the `version` that you passed. Read it again before you retry."""


class VersionError(HostError):
    """The request needs a version that is not active yet, and had no effect. Upgrade the group first."""


class NewerVersionError(HostError, ValueError):
    """The log or a snapshot needs a newer version than this node supports. Start the node with the newer code."""


class RemovedError(HostError):
    """The node was removed from the group. Send the request to another node."""


class GroupError(HostError):
    """A group cannot be opened, closed or destroyed. The message says what to do."""


class GroupBusyError(GroupError):
    """The group is being opened, closed or destroyed. Try again later."""


class GroupDestroyedError(GroupError):
    """The group was destroyed on this node, and cannot be opened here again."""


class LogError(Exception):
    """Reading or writing the log failed or was refused, and nothing more will be written. `place` names the store.

    The process must stop without sending or acknowledging anything. Before you restart it, fix the cause, and remount
    the file system after an I/O error.
    """

    def __init__(self, place: str, problem: str) -> None:
        super().__init__(f"{place}: {problem}")
        self.place = place
        self.problem = problem

    __reduce__ = reduce_error


def log_error(store: object, problem: str) -> LogError:
    """Build the LogError for a log store that has failed.

    `place` is read only on failure, so a user's store may lack it or give it any type. `store` is typed as `object`
    because compiled code would otherwise check that type, and hide the real failure.
    """
    return LogError(getattr(store, "place", type(store).__name__), problem)


class ApplyError(Exception):
    """Wraps an `error` from the state machine of `group`, to pass it out of the driver's turn. The message names the
    log entries.
    """

    def __init__(self, text: str, group: int, error: Exception) -> None:
        super().__init__(text)
        self.group = group
        self.error = error

    __reduce__ = reduce_error


class FailedRequestError(Exception):
    """A state machine that implements `CanSkip` raises this when a request of a batch fails.

    `error` is the request's exception, and `replies` holds the replies to the requests before it.
    """

    def __init__(self, replies: list[bytes], error: Exception) -> None:
        super().__init__(f"a request has raised {type(error).__name__}: {error}")
        self.replies = replies
        self.error = error

    __reduce__ = reduce_error
