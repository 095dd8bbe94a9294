"""The transaction whose function is running, and what that function may not do.

The context variable also reaches the tasks that the function starts, and a blocking client's thread. They are free once
the function has ended.
"""

from __future__ import annotations

import os
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from pyraft.service.calls.callers import Caller


class Attempt(Protocol):
    """One run of a transaction's function, for `caller` in the process with the id `process`."""

    caller: Caller
    process: int
    is_open: bool


RUNNING: Final[ContextVar[Attempt | None]] = ContextVar("pyraft.service.transaction", default=None)
get_running: Final = RUNNING.get
"""For the usual paths of other modules, where `RUNNING.get()` would build a method object at each call."""


def open_attempt() -> Attempt | None:
    """Return the attempt whose function is running in this context and process, or None."""
    attempt = RUNNING.get()
    return attempt if attempt is not None and attempt.is_open and attempt.process == os.getpid() else None


def check_not_nested() -> None:
    """Raise RuntimeError inside a transaction's function."""
    if RUNNING.get() and open_attempt() is not None:
        raise RuntimeError("transactions cannot be nested; pass `tx` to the inner function instead")


def check_outside_transaction(caller: Caller, what: str) -> None:
    """Raise RuntimeError if the write `what` comes from the function of a transaction of the same node or client."""
    if (attempt := open_attempt()) is not None and (attempt.caller.local or attempt.caller) is (caller.local or caller):
        raise RuntimeError(
            f"{what} is called inside a transaction's function, so it would stay if the transaction fails, and be "
            "repeated if it is retried; write through `tx`, or after `transact` has returned"
        )
