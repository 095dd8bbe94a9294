"""Mutual TLS between nodes: both sides present a certificate signed by the same CA.

A certificate names its node, and a process that claims another id is refused. A stolen key can thus impersonate only
that node. The CA must sign for this cluster only, because nodes of other clusters have the same names.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pyraft.net.pem_files import load_authority, load_certificate, read_pem, renewing_context
from pyraft.net.refusal import PeerRefusedError, Refusal
from pyraft.user_input import StrPath, as_path
from pyraft.util.certificate_dates import explain_dates
from pyraft.util.paths import KeptPath

_BEHIND_PROXY: Final = "; or it is down behind a proxy"
_NO_TLS: Final = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNKNOWN_PROTOCOL", "UNSUPPORTED_PROTOCOL")


@dataclass(frozen=True, slots=True, init=False)
class TlsFiles:
    """The paths of a node's PEM files, each a `str` or a `Path`. New connections pick up replaced files."""

    certificate: Path
    """The node's certificate, followed by any intermediate certificates."""
    key: Path
    """The node's private key, without a passphrase."""
    authority: Path
    """The certificate of the CA that signed all node certificates. It may be a root or just an intermediate CA."""
    node_name: str = "node-{id}"
    """The DNS name required in a node certificate's subjectAltNames, with `{id}` for the node id. If empty, any
    certificate from the CA can impersonate any node.
    """

    def __init__(self, certificate: StrPath, key: StrPath, authority: StrPath, node_name: str = "node-{id}") -> None:
        for name, path in (("certificate", certificate), ("key", key), ("authority", authority)):
            object.__setattr__(self, name, as_path(path, name))
        object.__setattr__(self, "node_name", node_name)

    @property
    def paths(self) -> tuple[Path, ...]:
        """The files to watch for a renewal. A `Secret` or a `Credential` has at most one."""
        return self.certificate, self.key, self.authority

    def pem(self) -> tuple[bytes, bytes, bytes]:
        """Return the current certificate, key and CA certificate, for libraries that take PEM. Raises OSError."""
        certificate, authority = (read_pem(path, "CERTIFICATE") for path in (self.certificate, self.authority))
        return certificate, read_pem(self.key, "PRIVATE KEY"), authority

    def context(self, is_server: bool) -> ssl.SSLContext:
        """Build an SSL context from the files. Raises OSError (or SSLError) if they are missing or do not match."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # nodes are identified by id, as addresses change
        context.verify_mode = ssl.CERT_REQUIRED
        self._load(context)
        return context

    def _load(self, context: ssl.SSLContext) -> None:
        load_authority(context, self.authority)
        load_certificate(context, self.certificate, self.key)

    def renewing_context(self, is_server: bool, *, needs_certificate: bool = True) -> ssl.SSLContext:
        """Like `context`, but each new connection uses the current files.

        If they are half-written or do not match, the old ones stay in use and one warning is logged. Without
        `needs_certificate`, a server also accepts clients that have no certificate.
        """
        # A subclass may find its certificates in another way, so its paths stay as they are.
        kept = [KeptPath(path) for path in self.paths] if type(self) is TlsFiles else []

        def make() -> ssl.SSLContext:
            files = TlsFiles(kept[0], kept[1], kept[2]) if kept else self
            context = files.context(is_server)
            if is_server and not needs_certificate:
                context.verify_mode = ssl.CERT_OPTIONAL
            return context

        return renewing_context(make, *(kept or self.paths))

    def check_names(self, names: Collection[str], id: int) -> None:
        """Raise PeerRefusedError unless the certificate's DNS `names` include the name of node `id`."""
        expected = self.node_name.replace("{id}", str(id))
        if expected and expected not in names:
            found = ", ".join(sorted(names)[:4])[:200] or "no name"
            text = (
                f"expected a certificate for {expected} from node {id}, got one for {found!a}: give each node its own"
            )
            raise PeerRefusedError(Refusal.OTHER_CERTIFICATE, text)


def check_tls(tls: object) -> None:
    """Raise TypeError unless `tls` is None or TlsFiles. The value is not shown: it may be the text of a secret."""
    if tls is not None and not isinstance(tls, TlsFiles):
        raise TypeError(f"tls is a {type(tls).__name__}; expected TlsFiles, a Secret or a Credential")


def explain(error: OSError, uses_tls: bool, *, is_incoming: bool = False) -> OSError:
    """Return an error that suggests a remedy if TLS may have caused the handshake `error`; otherwise `error` itself.

    On an incoming connection, a hang-up is no sign that the peer expects TLS: it would have begun with a TLS message.
    """
    if dates := explain_dates(error):
        text = dates
    elif isinstance(error, ssl.SSLCertVerificationError):
        text = f"its certificate is not from this cluster's CA ({error.verify_message})"
        text += ": compare the secret, credential or CA of both sides"
    elif isinstance(error, ssl.SSLError) and error.reason in _NO_TLS:
        text = "it does not speak TLS, and this node does"
    elif isinstance(error, ssl.SSLError) and error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        text = "it shows no certificate"
    elif isinstance(error, ConnectionResetError) and uses_tls:
        text = "it hung up in the handshake: see its log, it may not trust the certificate of this node"
        text += ", as with another secret or a revoked credential"
        text += "; or it is a TCP health check" if is_incoming else _BEHIND_PROXY
    elif isinstance(error, ConnectionResetError) and not is_incoming:
        text = "it hung up in the handshake: see its log, it may expect TLS, so that a secret or credential is needed"
        text += _BEHIND_PROXY
    else:
        return error
    return ConnectionResetError(text)
