"""Keys, locks and jobs as they travel in JSON, and what a service gives its admin port to show them."""

from __future__ import annotations

from typing import Any, Generic, Literal, Protocol, TypeVar, runtime_checkable

import msgspec

from pyraft.admin.paging import Wanted
from pyraft.host import Group

T = TypeVar("T")


class KeyRow(msgspec.Struct, frozen=True):
    """A key. `size`: of its value, in bytes. `seconds_left`: None without a `ttl`. `value`: in its JSON form, if values
    were asked for.
    """

    name: str
    revision: int
    size: int
    seconds_left: float | None
    value: Any = msgspec.UNSET


class Claimant(msgspec.Struct, frozen=True):
    """One who holds a lock or waits for it. `who`: empty if not known. `seconds_left`: of its lease."""

    token: int
    who: str
    seconds_left: float


class LockRow(msgspec.Struct, frozen=True):
    """A lock that is held. `waiting`: how many wait for it; `waiters`: the first ten of them."""

    name: str
    holder: Claimant
    waiting: int
    waiters: list[Claimant]


class TurnRow(msgspec.Struct, frozen=True):
    """A turn of a job. Times are seconds since 1970, by the clock of `who`. `error`: None except for administrators."""

    number: int
    token: int
    who: str
    began: float
    ended: float | None
    outcome: Literal["running", "done", "failed", "cancelled", "lost"]
    error: str | None


class JobRow(msgspec.Struct, frozen=True):
    """A job. `due_in`: seconds. `last`: None if the last turn has left no note. `last_failure`: the last turn that has
    failed or was lost.
    """

    name: str
    turns: int
    due_in: float
    holder: Claimant | None
    waiting: int
    last: TurnRow | None
    last_failure: TurnRow | None


class Listing(msgspec.Struct, Generic[T], frozen=True):
    """A page of keys, locks or jobs, in the order of their names."""

    items: list[T]
    next: str | None
    """The `after` of the next page; None if this is the last."""
    node: int
    applied: int
    level: int
    is_linearizable: bool
    """False: it is the view of `node`, which may lack acknowledged writes."""
    why_stale: str = ""
    """Why no quorum has confirmed it; empty if none was asked."""


class ServiceData(Protocol):
    """The state of a service on this node. Each method returns rows and `Listing.next`."""

    @property
    def group(self) -> Group:
        """The group that has the state."""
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
        """Return what `pyraft status` prints about this node without failing the check."""
        ...
