"""Checks of reads at the boundaries of a Storage's log. They need no model, so they also run after each reopening."""

from __future__ import annotations

from collections.abc import Callable

from pyraft import NO_LIMIT, CompactedError, Storage, UnavailableError
from rafttest.storage.invariants import demand


def check_outside(storage: Storage) -> None:
    """Raise BrokenLawError unless reads outside the log raise the errors that the core understands."""
    first, last = storage.first_index(), storage.last_index()
    if first > 1:
        _demand_error(CompactedError, f"term({first - 2})", lambda: storage.term(first - 2))
        _demand_error(CompactedError, f"entries from {first - 1}", lambda: storage.entries(first - 1, first, NO_LIMIT))
    _demand_error(UnavailableError, f"term({last + 1})", lambda: storage.term(last + 1))
    _demand_error(UnavailableError, f"entries up to {last + 1}", lambda: storage.entries(first, last + 2, NO_LIMIT))


def check_least_size(storage: Storage) -> None:
    """Raise BrokenLawError unless a read with a size limit of 0 returns exactly one entry."""
    first, last = storage.first_index(), storage.last_index()
    if first <= last:
        count = len(storage.entries(first, last + 1, 0))
        demand("size limit", count == 1, f"[{first}, {last + 1}) within 0 bytes: got {count} entries, expected 1")


def _demand_error(expected: type[Exception], what: str, call: Callable[[], object]) -> None:
    """Raise BrokenLawError unless `call`, a read outside the log, raises `expected`."""
    try:
        got = call()
    except expected:
        return
    except Exception as error:
        got = f"{type(error).__name__}: {error}"
    demand("errors", False, f"{what}: expected {expected.__name__}, got {got}")
