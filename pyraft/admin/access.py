"""Access control for HTTP requests, checked before a request is handled.

With tokens, the role of the request's token decides. Without tokens, every program that can reach the port, normally
only those on this machine, has access. Web pages in a local browser must not. So cross-site requests are refused, as
are requests for a host name that is not this node's, since another site can point its name here (DNS rebinding). A port
that is public on purpose accepts any host name.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from pyraft.admin.tokens import Caller, Role, TokenFile, Tokens
from raftpb.errors import reduce_error


class AccessRefusedError(Exception):
    """Access to an admin endpoint was refused. `status` is the HTTP status to respond with."""

    def __init__(self, status: HTTPStatus, reason: str) -> None:
        super().__init__(reason)
        self.status = status

    __reduce__ = reduce_error


ANYBODY: Final = Caller("a client", Role.ADMIN)
_NOBODY: Final = Caller("nobody", Role.NOBODY)


class Access:
    """Checks the credentials of HTTP requests. If `tokens` is None, anyone who reaches the port has full access."""

    def __init__(
        self, tokens: Tokens | TokenFile | None, client_url: str, *, is_public: bool, option: str = "--client-url"
    ) -> None:
        """Set up the checks. `is_public` says that the port is exposed on purpose, so any host name is accepted.

        `option` names the setting that `client_url` comes from, for error messages. It is empty if there is none.
        """
        self._option = option
        self._tokens = tokens
        self._names = {"localhost", (urlsplit(client_url).hostname or "localhost").lower()}
        self._site = urlsplit(client_url).netloc.lower()
        self._checks_names = tokens is None and not is_public

    def check(self, headers: Mapping[str, str], needed: Role) -> Caller:
        """Check that the sender of an HTTP request has permission for it, and return the sender's name and role.

        Args:
            headers: The request's headers. If tokens are configured, the bearer token identifies the sender.
            needed: The lowest access role that may make the request, such as `Role.READ` or `Role.ADMIN`.

        Raises:
            AccessRefusedError: The caller does not have the role `needed`.
        """
        if self._tokens is None:
            check_origin(headers, self._site, self._option)
            if self._checks_names:
                self._check_name(headers)
            return ANYBODY
        if needed is Role.NOBODY:
            return _NOBODY
        scheme, _, token = headers.get("Authorization", "").partition(" ")
        if scheme.lower() != "bearer":
            raise AccessRefusedError(HTTPStatus.UNAUTHORIZED, "a token is needed (Authorization: Bearer TOKEN)")
        caller = self._tokens.caller(token.strip())
        if caller is None:
            raise AccessRefusedError(HTTPStatus.UNAUTHORIZED, "the token is not known here")
        if caller.role < needed:
            reason = f"{caller.name} has the role {caller.role.name.lower()}; this needs {needed.name.lower()}"
            raise AccessRefusedError(HTTPStatus.FORBIDDEN, reason)
        return caller

    def _check_name(self, headers: Mapping[str, str]) -> None:
        """Guard against DNS rebinding: refuse a request whose `Host` is a dotted name other than this node's."""
        name = _site(headers.get("Host", ""))
        if name and name not in self._names:
            way_out = f"give it that name by {self._option}" if self._option else "give the port a token"
            reason = f"this node is not {name[:80]!a}: ask it by its address, or {way_out}"
            raise AccessRefusedError(HTTPStatus.MISDIRECTED_REQUEST, reason)


def check_origin(headers: Mapping[str, str], own: str = "", option: str = "") -> None:
    """Refuse cross-site requests, using the `Origin` header that browsers send with state-changing requests.

    A proxy may rewrite `Host`. So a request also passes if its origin is `own`, the site of the client URL, or if
    `Sec-Fetch-Site`, which a page cannot set, says `same-origin`.
    """
    origin = headers.get("Origin")
    if origin is None or headers.get("Sec-Fetch-Site") == "same-origin":
        return
    try:
        site = urlsplit(origin).netloc.lower()
    except ValueError:
        site = ""
    if not site or site not in (own, headers.get("Host", "").lower()):
        way_out = f"; behind a proxy, give the node its URL by {option}" if option else ""
        raise AccessRefusedError(HTTPStatus.FORBIDDEN, f"a page of another site has asked for this{way_out}")


@lru_cache(maxsize=256)
def _site(host: str) -> str:
    """Return the dotted DNS name in a Host header, which another site could own. Empty for IPs and undotted names."""
    try:
        name = (urlsplit(f"//{host}").hostname or "").lower()
    except ValueError:
        return host
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return name if "." in name else ""
    return ""
