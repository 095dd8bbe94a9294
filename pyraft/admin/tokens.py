"""Access tokens, which identify clients. A token file has one token per line.

    # name    role    token
    grafana   read    s0mething-l0ng-and-rand0m

The name appears in logs, and the token never does. To generate a token, run
`python -c 'import secrets; print(secrets.token_urlsafe(32))'`.
"""

from __future__ import annotations

import hashlib
import hmac
import logging
import re
import time
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from typing import Final

from pyraft.user_input import printable, typed_text
from pyraft.util.paths import KeptPath
from pyraft.util.secret_files import read_secret

logger = logging.getLogger("pyraft.admin")

MIN_CHARACTERS: Final = 16


class Role(IntEnum):
    """Access roles, in increasing order of permissions. Each role includes the ones before it.

    `NOBODY` is an unauthenticated caller, who may only use the health probes and load the dashboard page.
    """

    NOBODY = 0
    READ = 1
    WRITE = 2
    ADMIN = 3


ROLES: Final = {role.name.lower(): role for role in Role if role}
"""The roles by their name in a token file."""


@dataclass(frozen=True, slots=True)
class Caller:
    """The owner of a token: a name for logging, and an access role."""

    name: str
    role: Role


class _Token:
    def __init__(self, digest: bytes, caller: Caller) -> None:
        self.digest = digest
        self.caller = caller


class Tokens:
    """The access tokens that a node accepts. Only their hashes are kept."""

    def __init__(self, lines: list[str], place: str, *, may_be_empty: bool = False) -> None:
        """Parse the lines of the token file `place`. A ValueError names the bad line but never shows its token."""
        self._tokens: list[_Token] = []
        for number, line in enumerate(lines, start=1):
            words = re.split(r"(?:^|\s)#", line, maxsplit=1)[0].split()  # a # inside a token does not start a comment
            if not words:
                continue
            if len(words) != 3 or words[1].lower() not in ROLES:
                raise ValueError(f"{place}, line {number}: expected NAME ROLE TOKEN, ROLE one of {', '.join(ROLES)}")
            if len(words[2]) < MIN_CHARACTERS:
                raise ValueError(f"{place}, line {number}: expected a token of {MIN_CHARACTERS} characters at least")
            self._tokens.append(_Token(_digest(words[2]), Caller(words[0], ROLES[words[1].lower()])))
        if not (self._tokens or may_be_empty):
            raise ValueError(f"{place} has no token: nobody could do anything")

    @classmethod
    def read(cls, path: Path, *, may_be_empty: bool = False) -> Tokens:
        """Load access tokens from a file that has one `NAME ROLE TOKEN` line for each token.

        Args:
            path: The token file.
            may_be_empty: If true, a file without any tokens is valid.

        Raises:
            OSError: The file cannot be read.
            ValueError: The file is not a valid token file.
        """
        return cls(read_secret(path).splitlines(), str(path), may_be_empty=may_be_empty)

    @classmethod
    def of_administrator(cls, token: str) -> Tokens:
        """Return a `Tokens` object that accepts only `token`, and gives that token the role `admin`.

        Raises:
            ValueError: The token is too short, contains spaces, or begins with `#`.
        """
        token = typed_text(token)
        if len(token) < MIN_CHARACTERS or len(token.split()) != 1 or token.startswith("#"):
            raise ValueError(
                f"expected a token of {MIN_CHARACTERS} characters at least, without spaces or a leading #; "
                "python -c 'import secrets; print(secrets.token_urlsafe(32))' makes one"
            )
        return cls([f"administrator admin {token}"], "token")

    def caller(self, token: str) -> Caller | None:
        """Return the owner of `token`, or None if the token is unknown. The check takes equally long in both cases."""
        digest = _digest(token)
        found = None
        for known in self._tokens:
            if hmac.compare_digest(known.digest, digest):
                found = known.caller
        return found


class TokenFile:
    """The tokens in a file, reloaded when the file changes.

    Only the current content is accepted. If the file is emptied, deleted or unreadable, no token is valid. An invalid
    line is skipped. Each such problem is logged once.
    """

    def __init__(self, path: Path, *, is_single: bool = False, seconds: float = 0.0) -> None:
        """Read `path` now, and again on use at most every `seconds`. With `is_single`, it holds just one admin token.

        Raises OSError or ValueError, so that a port never starts with an unusable file.
        """
        self._path = KeptPath(path)
        self._is_single = is_single
        self._seconds = seconds
        self._due = time.monotonic() + seconds
        self._is_pipe = not path.is_file()  # a pipe can be read only once
        text = read_secret(path)
        self._version: bytes | str = _digest(text)
        """The digest of the file at the last read, or the error text if that read failed."""
        self._tokens = self._parse(text)

    def caller(self, token: str) -> Caller | None:
        """Return the owner of `token`, or None if it is unknown. The file is reloaded first if that is due."""
        if not self._is_pipe and (now := time.monotonic()) >= self._due:
            self._due = now + self._seconds
            self._read_again()
        return self._tokens.caller(token)

    def _parse(self, text: str) -> Tokens:
        if not self._is_single:
            return Tokens(text.splitlines(), str(self._path))
        try:
            return Tokens.of_administrator(text)
        except ValueError as error:
            raise ValueError(f"{self._path}: {error}") from None

    def _read_again(self) -> None:
        text = ""
        try:
            text = read_secret(Path(self._path))
            version: bytes | str = _digest(text)
        except (OSError, ValueError) as error:
            version = str(error)
        if version == self._version:
            return
        self._version = version
        try:
            self._tokens = self._parse(text)
            logger.info("using the new %s", printable(str(self._path)))
        except ValueError as error:
            lines = [] if self._is_single else list(filter(_has_token, text.splitlines()))
            self._tokens = Tokens(lines, "", may_be_empty=True)
            effect = "only the lines that can be read count" if lines else "no token counts"
            cause = version if isinstance(version, str) else str(error)
            logger.warning("%s until the file is fixed: %s", effect, printable(cause))


def _has_token(line: str) -> bool:
    try:
        Tokens([line], "")
    except ValueError:
        return False
    return True


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode(errors="surrogateescape")).digest()
