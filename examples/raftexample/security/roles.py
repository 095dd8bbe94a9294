"""Client roles. Each role includes the permissions of the lower ones."""

from __future__ import annotations

import re
from typing import Final

from pyraft.admin import Role

__all__ = ["ROLES", "Role", "needed_role"]

ROLES: Final = {role.name.lower(): role for role in Role if role}
"""Roles by the name used in the tokens file."""

_OPEN: Final = frozenset({"/-/health", "/-/ready", "/-/dashboard"})
_WRITES: Final = frozenset({"/-/txn", "/-/sessions"})
_LEASES: Final = re.compile(r"/-/leases(?:[/?]|$)")
_READ: Final = Role.READ  # cached: enum member lookup is slow up to Python 3.11
_WRITE: Final = Role.WRITE


def needed_role(method: str, path: str, is_member: bool) -> Role:
    """Return the role that a request needs. Under `/-/`, unknown requests other than GET need the admin role.

    `path` is the path as the API parses it. `is_member` is True if the request adds or removes a member.
    """
    if path in _OPEN:
        return Role.NOBODY
    if method == "GET":
        return _READ
    is_write = path in _WRITES or _LEASES.match(path) is not None if path.startswith("/-/") else not is_member
    return _WRITE if is_write else Role.ADMIN
