"""Which of the optional protocols a state machine implements.

Each function first looks for one method of its protocol. `isinstance` alone needs tens of microseconds to refuse an
object, and opening a group asks ten times.
"""

from __future__ import annotations

import inspect
from typing import TypeGuard

from pyraft.host.machine import CanSkip, DurableStateMachine, FileStateMachine, HasDigest


def uses_files(machine: object) -> TypeGuard[FileStateMachine]:
    """Return True if its snapshots are files."""
    return hasattr(machine, "install_files") and isinstance(machine, FileStateMachine)


def is_durable(machine: object) -> TypeGuard[DurableStateMachine]:
    """Return True if it keeps its state on the disk itself."""
    return hasattr(machine, "saved") and isinstance(machine, DurableStateMachine)


def has_digest(machine: object) -> TypeGuard[HasDigest]:
    """Return True if members can compare its state."""
    return hasattr(machine, "digest") and isinstance(machine, HasDigest)


def can_skip(machine: object) -> TypeGuard[CanSkip]:
    """Return True if it can go on after a request has failed."""
    return hasattr(machine, "skip") and isinstance(machine, CanSkip)


def is_async(machine: object) -> bool:
    """Return True if its `apply` is an `async def`."""
    apply = getattr(machine, "apply", None)
    return inspect.iscoroutinefunction(apply) or inspect.iscoroutinefunction(type(apply).__call__)
