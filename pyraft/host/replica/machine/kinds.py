"""Tests for the optional protocols that a state machine may implement.

Each function first checks for one method of its protocol, because a failing `isinstance` takes tens of microseconds,
and opening a group runs ten of these tests.
"""

from __future__ import annotations

import inspect
from typing import TypeGuard

from pyraft.host.machine import CanSkip, DurableStateMachine, FileStateMachine, HasDigest


def uses_files(machine: object) -> TypeGuard[FileStateMachine]:
    """Return True if the state machine writes its snapshots as files."""
    return hasattr(machine, "install_files") and isinstance(machine, FileStateMachine)


def encodes_first(machine: object) -> bool:
    """Return True if applying waits until a capture is encoded, since that may share values with the state."""
    return not uses_files(machine) and getattr(machine, "encodes_while_applying", False) is not True


def is_durable(machine: object) -> TypeGuard[DurableStateMachine]:
    """Return True if the state machine keeps its own state on disk."""
    return hasattr(machine, "saved") and isinstance(machine, DurableStateMachine)


def has_digest(machine: object) -> TypeGuard[HasDigest]:
    """Return True if the state machine provides a digest for members to compare."""
    return hasattr(machine, "digest") and isinstance(machine, HasDigest)


def can_skip(machine: object) -> TypeGuard[CanSkip]:
    """Return True if the state machine can skip a failed request."""
    return hasattr(machine, "skip") and isinstance(machine, CanSkip)


def is_async(machine: object) -> bool:
    """Return True if the state machine's `apply` is an `async def`."""
    apply = getattr(machine, "apply", None)
    return inspect.iscoroutinefunction(apply) or inspect.iscoroutinefunction(type(apply).__call__)
