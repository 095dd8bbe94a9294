"""Errors that a host raises."""

from __future__ import annotations

from typing import Literal, get_args

from raftpb.errors import reduce_error

RefusalCode = Literal["argument", "version", "no_space", "too_long"]


class HostError(Exception):
    """The base class of these errors."""

    __reduce__ = reduce_error


class NotServedError(HostError):
    """A request was refused, or not served in time; `reason` is for people. Who acts: the client.

    `may_still_happen`: True if the request may have been applied, or may be later; False if it never will be.
    """

    def __init__(self, reason: str, *, may_still_happen: bool) -> None:
        super().__init__(reason)
        self.reason = reason
        self.may_still_happen = may_still_happen


class NotLeaderError(NotServedError):
    """The node is not the leader, and `forward` was False. Who acts: the client, who asks the leader.

    `leader`: the leader's id, 0 if unknown; `address`: its address for nodes; `client_address`: its address for clients
    (`HostOptions.client_address`). Both are empty if unknown.
    """

    def __init__(self, leader: int, address: str, client_address: str) -> None:
        where = f"node {leader} leads" if leader else "no leader is known"
        super().__init__(f"this node does not lead; {where}", may_still_happen=False)
        self.leader = leader
        self.address = address
        self.client_address = client_address


class TermChangedError(NotServedError):
    """The term was not the one that the request named. The request has no effect and never will."""

    def __init__(self, expected: int) -> None:
        super().__init__(f"the group is not in term {expected} any more", may_still_happen=False)
        self.expected = expected


class UnknownGroupError(NotServedError):
    """A `Client` was not served in time, and the last node that it asked has no group of that name."""


class RequestRefusedError(ValueError):
    """A request has no effect, and `code` says why; `reason` is for people. Raise it in the `check` or `query` of a
    port for clients, and `Client` raises it with the same code.

    "argument": the request is not valid. "version": it needs a newer program. "no_space": a disk or a quota is full.
    "too_long": the answer to a read cannot be sent; `reason` begins with its size.
    """

    def __init__(self, code: RefusalCode, reason: str) -> None:
        if code not in get_args(RefusalCode):
            raise TypeError(f"expected one of {get_args(RefusalCode)} as the code, got {code!r}")
        super().__init__(reason)
        self.code = code
        self.reason = reason

    __reduce__ = reduce_error


class SessionExpiredError(HostError):
    """The group has deleted the client's session, or the reply to this request. The request was not applied now, but an
    earlier attempt may have been. Who acts: the client, who registers again and reads the state to find out.
    """


class ChangeRefusedError(HostError):
    """The membership change is not possible now; the text says why. Who acts: the operator."""


class MembersChangedError(ChangeRefusedError):
    """The members are not at the version that the change named. Who acts: the operator, who looks at them again."""


class VersionError(HostError):
    """The request needs a version that is not in force yet, and has no effect. Who acts: the operator, who upgrades."""


class NewerVersionError(HostError, ValueError):
    """The log or a snapshot has what only a newer program knows. Who acts: the operator, who starts that program."""


class RemovedError(HostError):
    """The node was removed from the group. Who acts: the client, who asks another node."""


class GroupError(HostError):
    """A group cannot be opened, closed or destroyed; the text says what to do. Who acts: the application."""


class GroupBusyError(GroupError):
    """The group is being opened, closed or destroyed. Who acts: the application, which tries again."""


class GroupDestroyedError(GroupError):
    """The group was destroyed on this node, and cannot be opened again. Who acts: the application."""


class LogError(Exception):
    """Reading or writing failed, or was refused; nothing more will be written. `place` says where.

    Who acts: the process, which must stop without sending or acknowledging anything; then the operator.
    """

    def __init__(self, place: str, problem: str) -> None:
        super().__init__(f"{place}: {problem}")
        self.place = place
        self.problem = problem

    __reduce__ = reduce_error


class ApplyError(Exception):
    """Carries `error`, which the state machine of `group` has raised, out of a turn. The text says at which entries."""

    def __init__(self, text: str, group: int, error: Exception) -> None:
        super().__init__(text)
        self.group = group
        self.error = error

    __reduce__ = reduce_error


class FailedRequestError(Exception):
    """Raised by a `CanSkip`: a request has raised `error`, after the ones before it have given `replies`."""

    def __init__(self, replies: list[bytes], error: Exception) -> None:
        super().__init__(f"a request has raised {type(error).__name__}: {error}")
        self.replies = replies
        self.error = error

    __reduce__ = reduce_error
