"""The TLS side of connections to admin ports: which CAs are trusted, and which names a certificate must have."""

from __future__ import annotations

import ssl
from functools import partial
from typing import Any

import aiohttp

from pyraft.admin.errors import RefusedError
from pyraft.host import TlsFiles
from pyraft.net.pem_files import client_context, load_certificate, renewing_context, why_not_trusted
from pyraft.user_input import StrPath
from pyraft.util.paths import KeptPath


class NodeConnector(aiohttp.TCPConnector):
    """An aiohttp connector that checks the names in an admin port's certificate.

    With a custom CA, the certificate must be issued for the requested host or for a node. Other holders of the CA's
    certificates, such as clients, must not receive an administrator's token.
    """

    def __init__(self, context: ssl.SSLContext, node_name: str) -> None:
        super().__init__(ssl=context, limit=0)
        self._checks_names = not context.check_hostname
        self._node_name = node_name

    async def connect(self, req: aiohttp.ClientRequest, *more: Any, **named: Any) -> aiohttp.connector.Connection:
        """Connect, and raise RefusedError if the server's certificate is for neither the host nor a node."""
        connection = await super().connect(req, *more, **named)
        if req.is_ssl() and self._checks_names:
            transport = connection.transport
            certificate = transport.get_extra_info("peercert") if transport else None
            if reason := why_not_trusted(certificate, req.url.raw_host or "", self._node_name):
                connection.close()
                raise RefusedError(reason, "tls")
        return connection


def make_context(authority: StrPath | None, pair: tuple[StrPath, StrPath] | None = None) -> ssl.SSLContext:
    """Return an SSL context for a NodeConnector. `pair` is the client certificate and its key. Raises OSError."""
    authority = authority and KeptPath(authority)
    pair = pair and (KeptPath(pair[0]), KeptPath(pair[1]))
    return renewing_context(partial(_context, authority, pair), *filter(None, (authority, *(pair or ()))))


def trusting_context(tls: TlsFiles) -> ssl.SSLContext:
    """Return an SSL context for a NodeConnector that trusts the CA of `tls` and presents no client certificate."""
    if type(tls) is TlsFiles:  # load from the file, whose format `cadata` may not accept
        return make_context(tls.authority)

    def make() -> ssl.SSLContext:
        context = no_context()
        context.check_hostname = False
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_verify_locations(cadata=tls.pem()[2].decode("latin-1"))
        return context

    return renewing_context(make, *tls.paths)


def no_context() -> ssl.SSLContext:
    """Return an SSL context that trusts no CA, for ports without TLS. This avoids the slow load of the system CAs."""
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def _context(authority: StrPath | None, pair: tuple[StrPath, StrPath] | None) -> ssl.SSLContext:
    context = client_context(authority)
    context.check_hostname = authority is None
    if pair is not None:
        load_certificate(context, *pair)
    return context
