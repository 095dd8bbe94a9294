"""PortGuard authenticates and authorizes requests to the admin port.

no credentials configured   the port is on loopback and open to all, except cross-origin web pages
a token                     the token's role decides what is allowed
a client certificate        it must carry an administrator's name, and must not carry a node's name
"""

from __future__ import annotations

import ssl
from collections.abc import Collection
from http import HTTPStatus

from aiohttp import web

from pyraft.admin.access import Access, AccessRefusedError, check_origin
from pyraft.admin.tokens import Caller, Role, TokenFile, Tokens
from pyraft.host import TlsFiles
from pyraft.net.pem_files import certificate_names, names_a_node
from pyraft.user_input import StrPath, as_path


class PortGuard:
    """Checks requests against one admin port's credentials.

    The constructor raises ValueError, TypeError or OSError if the credentials cannot be used.
    """

    def __init__(
        self,
        token: str | None,
        tokens: StrPath | None,
        tls: TlsFiles | None,
        administrators: Collection[str],
        token_file: StrPath | None = None,
    ) -> None:
        ways = {"token": token, "token_file": token_file, "tokens": tokens}
        given = [name for name, value in ways.items() if value is not None]
        if len(given) > 1:
            way_out = "put the token into the file of tokens" if tokens is not None else "give only one"
            raise ValueError(f"{given[0]} and {given[-1]} are both given; {way_out}")
        if tls is not None and not isinstance(tls, TlsFiles):
            raise TypeError(f"expected tls as TlsFiles, got {type(tls).__name__}")
        self._tokens: Tokens | TokenFile | None = None
        if token is not None:
            self._tokens = Tokens.of_administrator(token)
        elif token_file is not None:
            self._tokens = TokenFile(as_path(token_file, "token_file"), is_single=True)
        elif tokens is not None:
            self._tokens = TokenFile(as_path(tokens, "tokens"))
        names = [administrators] if isinstance(administrators, str) else administrators
        self._administrators = {name.lower() for name in names}
        self._node_name = tls.node_name if tls is not None else ""
        self.context: ssl.SSLContext | None = None
        if tls is not None:  # client certificates are optional: health checks and token users have none
            self.context = tls.renewing_context(is_server=True, needs_certificate=False)
        self.has_credentials = self._tokens is not None or tls is not None

    def check(self, request: web.Request, needed: Role, url: str) -> Caller:
        """Return the caller of `request` if it has the role `needed`, or raise AccessRefusedError.

        `url` is the admin port's own URL.
        """
        if self.context is None or (self._tokens is not None and "Authorization" in request.headers):
            return Access(self._tokens, url, is_public=False, option="").check(request.headers, needed)
        if needed is Role.NOBODY:
            return Caller("nobody", Role.NOBODY)
        check_origin(request.headers)  # a browser sends its certificate even for cross-site requests
        certificate = request.get_extra_info("peercert")
        if not certificate:
            wanted = "a token or an administrator's certificate" if self._tokens else "an administrator's certificate"
            raise AccessRefusedError(HTTPStatus.UNAUTHORIZED, f"{wanted} is needed")
        names = certificate_names(certificate)
        if names_a_node(names, self._node_name):
            raise AccessRefusedError(HTTPStatus.FORBIDDEN, "the certificate of a node is not an administrator's")
        if not names & self._administrators:
            shown_names = ", ".join(sorted(names))[:200] or "no name"
            reason = f"the certificate is for {shown_names}: it needs an administrator's name among its subjectAltNames"
            raise AccessRefusedError(HTTPStatus.FORBIDDEN, reason)
        return Caller(min(names & self._administrators), Role.ADMIN)
