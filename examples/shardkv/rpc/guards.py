"""Guards of the ports that gRPC opens: limits for whoever connects, and certificates that gRPC can use."""

from __future__ import annotations

import base64
import re
import ssl
from typing import Any, Final

import grpc

from pyraft.host import Limits, TlsFiles
from pyraft.pem_files import Reloading

Pem = tuple[bytes, bytes, bytes]
"""As `TlsFiles.pem` returns it."""

_RSA, _P256, _P384, _P521, _ED25519, _ED448 = map(
    bytes.fromhex,
    ("06092a864886f70d010101", "06082a8648ce3d030107", "06052b81040022", "06052b81040023", "06032b6570", "06032b6571"),
)
"""Object identifiers in DER (RFC 3279, 5480 and 8410). `ssl` does not say which kind of key a certificate has."""
_MOST: Final = 2**31 - 1


def server_options(
    limits: Limits, *, connections: int, calls: int, message_bytes: int, idle_seconds: float
) -> list[tuple[str, int]]:
    """Return the options of a server. `calls`: at a time on one connection. A connection without a call ends after
    `idle_seconds`. If there are `connections`, gRPC hangs up on the next; it cannot end the oldest handshake instead.
    """
    options = {
        "grpc.so_reuseport": 0,  # or a second server would share the port
        "grpc.max_allowed_incoming_connections": connections,
        "grpc.server_handshake_timeout_ms": 1000 * limits.handshake_seconds,
        "grpc.max_connection_idle_ms": 1000 * idle_seconds,
        "grpc.keepalive_time_ms": 1000 * limits.ping_seconds,
        "grpc.keepalive_timeout_ms": 1000 * limits.write_seconds,
        "grpc.max_concurrent_streams": calls,
        "grpc.max_receive_message_length": message_bytes,
    }
    return [(name, int(min(value, _MOST))) for name, value in options.items()]


def usable_pem(tls: TlsFiles) -> Pem:
    """Return the certificates of `tls`. Raises OSError if they are missing, do not fit together, or gRPC cannot use
    them: it would only fail in each handshake.
    """
    tls.context(is_server=False)
    certificate, key, authority = tls.pem()
    if problem := why_unusable(certificate, authority):
        raise ssl.SSLError(ssl.SSL_ERROR_SSL.value, f"{tls.certificate}: {problem}")
    return certificate, key, authority


def why_unusable(certificate: bytes, authority: bytes = b"") -> str:
    """Return why gRPC's TLS library would not take this certificate from the other side; empty if it would."""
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
    """Return the credentials of a server that shows the certificate of `tls`, and demands one of its authority. Renewed
    files are used at once. Raises as `usable_pem`.
    """

    def read() -> Any:
        certificate, key, authority = usable_pem(tls)
        return grpc.ssl_server_certificate_configuration([(key, certificate)], authority)

    return renewing_credentials(Reloading(read, *tls.paths), demands_certificate=True)


def renewing_credentials(files: Reloading[Any], *, demands_certificate: bool) -> Any:
    """Return the credentials of a server that follows the certificate configuration in `files`."""
    in_use = files.current()

    def renewed() -> Any:
        """Return None unless the files have changed. gRPC frees what it has for each other answer, and crashes if a
        handshake in another thread is about to use that.
        """
        nonlocal in_use
        before, in_use = in_use, files.current()
        return None if in_use is before else in_use

    return grpc.dynamic_ssl_server_credentials(in_use, renewed, require_client_authentication=demands_certificate)
