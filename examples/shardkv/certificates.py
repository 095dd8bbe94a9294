"""The TLS command-line options shared by nodes and `ctl`."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from pyraft.host import TlsFiles
from pyraft.user_input import argument, typed_path


def add_arguments(parser: ArgumentParser) -> None:
    """Add the TLS options to `parser`."""
    add = parser.add_argument
    add(
        "--tls-ca",
        type=argument(typed_path),
        metavar="FILE",
        help="use TLS, and trust certificates signed by this CA",
    )
    add(
        "--tls-cert",
        type=argument(typed_path),
        metavar="FILE",
        help="the certificate to present; node N needs the name node-N",
    )
    add("--tls-key", type=argument(typed_path), metavar="FILE", help="the private key of --tls-cert")


def read(given: Namespace) -> TlsFiles | None:
    """Return the TLS files from the options, or None without TLS. Raises ValueError if only some are given."""
    authority, certificate, key = given.tls_ca, given.tls_cert, given.tls_key
    if authority is None and certificate is None and key is None:
        return None
    if authority is None or certificate is None or key is None:
        raise ValueError("TLS needs all of --tls-ca, --tls-cert and --tls-key")
    return TlsFiles(certificate=certificate, key=key, authority=authority)
