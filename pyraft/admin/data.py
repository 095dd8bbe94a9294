"""The JSON forms of keys, locks and jobs, and the interface through which a service lists them for its admin port."""

from __future__ import annotations

from typing import Any, Generic, Literal, Protocol, TypeVar, runtime_checkable

import msgspec

from pyraft.admin.paging import Wanted
from pyraft.host import Group

T = TypeVar("T")


class KeyRow(msgspec.Struct, frozen=True):
    """One key in a listing.

    `size` is the size of the value in bytes. `seconds_left` is None if the key has no `ttl`. `value` is the value in
    JSON form, and is set only if values were requested.
    """

    name: str
    revision: int
    size: int
    seconds_left: float | None
    value: Any = msgspec.UNSET


class Claimant(msgspec.Struct, frozen=True):
    """A lock's holder or waiter. `who` names it, or is empty if unknown. `seconds_left` is its remaining lease time."""

    token: int
    who: str
    seconds_left: float


class LockRow(msgspec.Struct, frozen=True):
    """A held lock in a listing. `waiting` is the number of waiters, and `waiters` lists the first ten."""

    name: str
    holder: Claimant
    waiting: int
    waiters: list[Claimant]


class TurnRow(msgspec.Struct, frozen=True):
    """One run (turn) of a job.

    Times are seconds since 1970 on the clock of the runner, `who`. `error` is None unless the caller is an
    administrator.
    """

    number: int
    token: int
    who: str
    began: float
    ended: float | None
    outcome: Literal["running", "done", "failed", "cancelled", "lost"]
    error: str | None


class JobRow(msgspec.Struct, frozen=True):
    """One job in a listing.

    `due_in` is the time until its next run, in seconds. `last` is the latest run, or None if that run left no record.
    `last_failure` is the latest run that failed or was lost.
    """

    name: str
    turns: int
    due_in: float
    holder: Claimant | None
    waiting: int
    last: TurnRow | None
    last_failure: TurnRow | None


class Listing(msgspec.Struct, Generic[T], frozen=True):
    """One page of keys, locks or jobs, sorted by name."""

    items: list[T]
    next: str | None
    """The cursor to pass as `after` for the next page, or None on the last page."""
    node: int
    applied: int
    level: int
    is_linearizable: bool
    """True if a quorum confirmed the listing. Otherwise it is the local view of `node`, and may miss acknowledged
    writes.
    """
    why_stale: str = ""
    """Why no quorum confirmed the listing. Empty if it was confirmed, or if a stale listing was requested."""


class ServiceData(Protocol):
    """Lists a service's local state for the admin port. Each method returns the rows and the next page's cursor."""

    @property
    def group(self) -> Group:
        """The Raft group that replicates the service's state."""
        ...

    def keys(self, wanted: Wanted, *, has_values: bool) -> tuple[list[KeyRow], str | None]:
        """Return a page of keys."""
        ...

    def locks(self, wanted: Wanted) -> tuple[list[LockRow], str | None]:
        """Return a page of locks."""
        ...

    def jobs(self, wanted: Wanted, *, has_errors: bool) -> tuple[list[JobRow], str | None]:
        """Return a page of jobs."""
        ...


@runtime_checkable
class HasHints(Protocol):
    """A `ServiceData` that also has advice for operators."""

    def hints(self) -> list[str]:
        """Return hints about this node. `pyraft status` prints them, but they do not make `--check` fail."""
        ...
