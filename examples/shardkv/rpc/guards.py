"""Connection limits and TLS credentials for the gRPC ports."""

from __future__ import annotations

import base64
import re
import ssl
from typing import Any, Final

import grpc

from pyraft.host import Limits, TlsFiles
from pyraft.net.pem_files import Reloading

Pem = tuple[bytes, bytes, bytes]
"""PEM data as (certificate, key, CA), as returned by `TlsFiles.pem`."""

_RSA, _P256, _P384, _P521, _ED25519, _ED448 = map(
    bytes.fromhex,
    ("06092a864886f70d010101", "06082a8648ce3d030107", "06052b81040022", "06052b81040023", "06032b6570", "06032b6571"),
)
"""Object identifiers in DER (RFC 3279, 5480 and 8410). `ssl` does not say which kind of key a certificate has."""
_MAX_OPTION_VALUE: Final = 2**31 - 1


def server_options(
    limits: Limits, *, connections: int, calls: int, message_bytes: int, idle_seconds: float
) -> list[tuple[str, int]]:
    """Return the options for a gRPC server.

    `calls` limits concurrent calls per connection. An idle connection closes after `idle_seconds`. At `connections`
    connections gRPC drops new ones; it cannot evict the oldest handshake instead.
    """
    options = {
        "grpc.so_reuseport": 0,  # otherwise a second server could share the port
        "grpc.max_allowed_incoming_connections": connections,
        "grpc.server_handshake_timeout_ms": 1000 * limits.handshake_seconds,
        "grpc.max_connection_idle_ms": 1000 * idle_seconds,
        "grpc.keepalive_time_ms": 1000 * limits.ping_seconds,
        "grpc.keepalive_timeout_ms": 1000 * limits.write_seconds,
        "grpc.max_concurrent_streams": calls,
        "grpc.max_receive_message_length": message_bytes,
    }
    return [(name, int(min(value, _MAX_OPTION_VALUE))) for name, value in options.items()]


def usable_pem(tls: TlsFiles) -> Pem:
    """Return the PEM data of `tls`.

    Raises OSError if the files are missing, mismatched or unusable by gRPC, which would otherwise fail every handshake.
    """
    tls.context(is_server=False)
    certificate, key, authority = tls.pem()
    if problem := why_unusable(certificate, authority):
        raise ssl.SSLError(ssl.SSL_ERROR_SSL.value, f"{tls.certificate}: {problem}")
    return certificate, key, authority


def why_unusable(certificate: bytes, authority: bytes = b"") -> str:
    """Return why gRPC's TLS library would reject this certificate from a peer, or "" if it would accept it."""
    chain, authorities = _in_der(certificate), b"".join(_in_der(authority))
    way_out = "make one with an RSA, P-256 or P-384 key"
    if not any(kind in chain[0] for kind in (_RSA, _P256, _P384)):
        return f"gRPC cannot use the key of this certificate, such as Ed25519 or P-521; {way_out}"
    has_authority = not authority or any(kind in authorities for kind in (_RSA, _P256, _P384, _P521, _ED25519))
    if not has_authority or any(_ED448 in one for one in chain):
        return f"gRPC cannot use the key of the CA that has signed this certificate; {way_out}"
    return ""


def _in_der(pem: bytes) -> list[bytes]:
    return [base64.b64decode(body) for body in re.findall(rb"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----([^-]*)", pem)]


def node_credentials(tls: TlsFiles) -> Any:
    """Return mutual-TLS server credentials for `tls`.

    Renewed files take effect immediately. Raises the same errors as `usable_pem`.
    """

    def read() -> Any:
        certificate, key, authority = usable_pem(tls)
        return grpc.ssl_server_certificate_configuration([(key, certificate)], authority)

    return renewing_credentials(Reloading(read, *tls.paths), demands_certificate=True)


def renewing_credentials(files: Reloading[Any], *, demands_certificate: bool) -> Any:
    """Return server credentials that pick up changes to the certificate configuration in `files`."""
    in_use = files.current()

    def renewed() -> Any:
        """Return the new configuration, or None if the files are unchanged.

        Any other result makes gRPC free its current one, which crashes a handshake about to use it in another thread.
        """
        nonlocal in_use
        before, in_use = in_use, files.current()
        return None if in_use is before else in_use

    return grpc.dynamic_ssl_server_credentials(in_use, renewed, require_client_authentication=demands_certificate)
