"""`ctl certs`: a small trial CA, with a certificate for each node and a token for each role.

ca.pem  ca.key          the CA; nodes need only ca.pem, so keep ca.key elsewhere
node-1.pem  node-1.key  for other nodes (it names the node), and for clients (it names the hosts)
tokens                  readers', writers' and administrators' tokens
"""

from __future__ import annotations

import ipaddress
import re
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from pyraft.admin import write_secret

from .roles import ROLES, Role

LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")

_NAMES: Final = {Role.READ: "reader", Role.WRITE: "writer", Role.ADMIN: "operator"}
_OF_NODE: Final = re.compile(r"node-\d+")
_CLOCKS_DIFFER: Final = timedelta(hours=1)


def make(directory: Path, nodes: Sequence[int], hosts: Sequence[str] = LOCAL_HOSTS, days: int = 365) -> datetime:
    """Create the CA, certificates and tokens, and return when the certificates expire. Raises FileExistsError, OSError.

    A host name like `node-1` goes only into that node's certificate; otherwise any node could pose as any other.
    """
    shared = [host for host in hosts if not _OF_NODE.fullmatch(host)]
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    authority = _Authority(days)
    write_secret(directory / "ca.key", authority.key_pem)
    (directory / "ca.pem").write_bytes(authority.pem)
    for id in nodes:
        certificate, key = authority.sign(f"node-{id}", shared)
        write_secret(directory / f"node-{id}.key", key)
        (directory / f"node-{id}.pem").write_bytes(certificate)
    lines = ["# name  role  token"]
    for name, role in ROLES.items():
        token = secrets.token_urlsafe(32)
        lines.append(f"{_NAMES[role]}  {name}  {token}")
        write_secret(directory / f"{_NAMES[role]}.token", f"{token}\n".encode())
    write_secret(directory / "tokens", "\n".join([*lines, ""]).encode())
    return authority.ends


class _Authority:
    """An in-memory CA that signs certificates."""

    def __init__(self, days: int) -> None:
        self._begins = datetime.now(UTC) - _CLOCKS_DIFFER
        self.ends = self._begins + _CLOCKS_DIFFER + timedelta(days=days)
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _name("raftexample authority")
        own = self._builder(self._name, self._key)
        own = own.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        own = own.add_extension(_usage(signs=True), critical=True)
        self._certificate = self._sign(own)
        self.pem = _pem(self._certificate)
        self.key_pem = _key_pem(self._key)

    def sign(self, name: str, hosts: Sequence[str]) -> tuple[bytes, bytes]:
        """Return a new certificate for `name` and `hosts`, and its key."""
        key = ec.generate_private_key(ec.SECP256R1())
        names = x509.SubjectAlternativeName([x509.DNSName(name), *map(_host, hosts)])
        both = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        builder = self._builder(_name(name), key).add_extension(names, critical=False)
        builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        builder = builder.add_extension(_usage(signs=False), critical=True).add_extension(both, critical=False)
        return _pem(self._sign(builder)), _key_pem(key)

    def _builder(self, name: x509.Name, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
        public = key.public_key()
        builder = x509.CertificateBuilder(
            self._name, name, public, x509.random_serial_number(), self._begins, self.ends
        )
        signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        return builder.add_extension(signer, critical=False)

    def _sign(self, builder: x509.CertificateBuilder) -> x509.Certificate:
        return builder.sign(self._key, hashes.SHA256())


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _host(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def _usage(signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(Encoding.PEM)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
