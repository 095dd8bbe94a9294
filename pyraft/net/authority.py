"""A certificate authority derived from a shared secret. Only this module needs the package `cryptography`.

    secret ─ HKDF-SHA256 ─> a key on P-256 ─ signs ─> a certificate for a new random key

Every holder of the secret derives the same key and subject, so each trusts what the others sign. Certificates do not
expire: their holder could sign new ones anyway, and a wrong clock must not split a cluster.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_LABEL: Final = b"pyraft authority 1"
_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The order of the curve P-256. Reducing 48 bytes modulo it leaves no usable bias (FIPS 186-5, A.2.1)."""
_PEM: Final = serialization.Encoding.PEM


class Authority:
    """The certificate authority derived from one secret. Its key and subject must be the same in every release."""

    def __init__(self, secret: bytes) -> None:
        number = int.from_bytes(HKDF(hashes.SHA256(), 48, salt=None, info=_LABEL).derive(secret))
        self._key = ec.derive_private_key(number % (_ORDER - 1) + 1, ec.SECP256R1())
        fingerprint = x509.SubjectKeyIdentifier.from_public_key(self._key.public_key()).digest
        self._name = _name(f"pyraft authority {fingerprint.hex()}")

    def certificate(self) -> bytes:
        """Return the authority's own certificate as PEM."""
        builder = self._begin(self._name, self._key, is_authority=True)
        return builder.sign(self._key, hashes.SHA256()).public_bytes(_PEM)

    def issue(self, names: Sequence[str], *, may_serve: bool) -> tuple[bytes, bytes]:
        """Return a certificate for the DNS names `names`, and its new key, as PEM."""
        key = ec.generate_private_key(ec.SECP256R1())
        uses = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if may_serve else [])]
        certificate = (
            self._begin(_name(names[0]), key, is_authority=False)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(name) for name in names]), critical=False)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        plain = key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        return certificate.public_bytes(_PEM), plain

    def _begin(
        self, subject: x509.Name, key: ec.EllipticCurvePrivateKey, *, is_authority: bool
    ) -> x509.CertificateBuilder:
        usage = x509.KeyUsage(
            digital_signature=not is_authority,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=is_authority,
            crl_sign=is_authority,
            encipher_only=False,
            decipher_only=False,
        )
        return (
            x509.CertificateBuilder()
            .issuer_name(self._name)
            .subject_name(subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))
            .not_valid_after(datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC))
            .add_extension(x509.BasicConstraints(is_authority, 0 if is_authority else None), critical=True)
            .add_extension(usage, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])
