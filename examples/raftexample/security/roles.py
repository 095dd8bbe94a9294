"""Roles of clients: each may do what those before it may, and more."""

from __future__ import annotations

from typing import Final

from pyraft.admin import Role

__all__ = ["ROLES", "Role", "needed_role"]

ROLES: Final = {role.name.lower(): role for role in Role if role}
"""By name, as in the file of tokens."""

_OPEN: Final = frozenset({"/-/health", "/-/ready", "/-/dashboard"})
_WRITES: Final = frozenset({"/-/txn", "/-/sessions"})
_READ: Final = Role.READ  # up to Python 3.11 a member that is looked up in its class takes long
_WRITE: Final = Role.WRITE


def needed_role(method: str, path: str, is_member: bool) -> Role:
    """Return the role that a request needs. `path`: as the API reads it; `is_member`: it acts on a member.

    What is not known here is for administrators.
    """
    if path in _OPEN:
        return Role.NOBODY
    if method == "GET":
        return _READ
    is_write = path in _WRITES if path.startswith("/-/") else not is_member
    return _WRITE if is_write else Role.ADMIN
