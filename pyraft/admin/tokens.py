"""Tokens: the secrets by which clients are known, a line each.

    # name    role    token
    grafana   read    s0mething-l0ng-and-rand0m

The name is for the log, the token never is. `python -c 'import secrets; print(secrets.token_urlsafe(32))'` makes one.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from dataclasses import dataclass, field
from enum import IntEnum
from pathlib import Path
from typing import Final

from pyraft.admin.secret_files import read_secret
from pyraft.user_input import typed_text

LEAST_CHARACTERS: Final = 16


class Role(IntEnum):
    """Each role may do what those before it may, and more. Nobody: may ask whether the node is there, and load the page
    of the dashboard.
    """

    NOBODY = 0
    READ = 1
    WRITE = 2
    ADMIN = 3


ROLES: Final = {role.name.lower(): role for role in Role if role}
"""By name, as in the file of tokens."""


@dataclass(frozen=True, slots=True)
class Caller:
    """The owner of a token: a name for the log, and what it may do."""

    name: str
    role: Role


@dataclass(frozen=True, slots=True)
class _Token:
    digest: bytes = field(repr=False)
    caller: Caller


class Tokens:
    """All tokens that a node knows, as digests."""

    def __init__(self, lines: list[str], place: str, *, may_be_empty: bool = False) -> None:
        """Raises ValueError, which names the line and not its token."""
        self._tokens: list[_Token] = []
        for number, line in enumerate(lines, start=1):
            words = re.split(r"(?:^|\s)#", line, maxsplit=1)[0].split()  # a token may have a # within
            if not words:
                continue
            if len(words) != 3 or words[1].lower() not in ROLES:
                raise ValueError(f"{place}, line {number}: expected NAME ROLE TOKEN, ROLE one of {', '.join(ROLES)}")
            if len(words[2]) < LEAST_CHARACTERS:
                raise ValueError(f"{place}, line {number}: expected a token of {LEAST_CHARACTERS} characters at least")
            self._tokens.append(_Token(_digest(words[2]), Caller(words[0], ROLES[words[1].lower()])))
        if not (self._tokens or may_be_empty):
            raise ValueError(f"{place} has no token: nobody could do anything")

    @classmethod
    def read(cls, path: Path, *, may_be_empty: bool = False) -> Tokens:
        """Read a file. Raises OSError, ValueError."""
        return cls(read_secret(path).splitlines(), str(path), may_be_empty=may_be_empty)

    @classmethod
    def of_administrator(cls, token: str) -> Tokens:
        """Know one token, with the role `admin`. Raises ValueError."""
        token = typed_text(token)
        if len(token) < LEAST_CHARACTERS or len(token.split()) != 1 or token.startswith("#"):
            raise ValueError(
                f"expected a token of {LEAST_CHARACTERS} characters at least, without spaces or a leading #; "
                "python -c 'import secrets; print(secrets.token_urlsafe(32))' makes one"
            )
        return cls([f"administrator admin {token}"], "token")

    def caller(self, token: str) -> Caller | None:
        """Return whose token it is. Takes as long for a wrong one as for a right one."""
        digest = _digest(token)
        found = None
        for known in self._tokens:
            if hmac.compare_digest(known.digest, digest):
                found = known.caller
        return found


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode(errors="surrogateescape")).digest()
