"""Certificates for tests, as files."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import trustme

from pyraft.host import TlsFiles


def files(folder: Path, name: str, authority: trustme.CA, trusted: trustme.CA | None = None) -> TlsFiles:
    """The files of somebody whose certificate for `name` `authority` has signed, and who trusts `trusted`."""
    certificate = authority.issue_cert(name)
    made = TlsFiles(folder / f"{name}.pem", folder / f"{name}.key", folder / f"{name}.ca")
    certificate.cert_chain_pems[0].write_to_path(made.certificate)
    certificate.private_key_pem.write_to_path(made.key)
    (trusted or authority).cert_pem.write_to_path(made.authority)
    return made


def files_of_the_year(folder: Path, name: str, authority: trustme.CA, year: int) -> TlsFiles:
    """Like `files`, with a certificate that is valid only in `year`."""
    begin, end = (datetime(one, 1, 1, tzinfo=UTC) for one in (year, year + 1))
    certificate = authority.issue_cert(name, not_before=begin, not_after=end)
    made = files(folder, name, authority)
    certificate.cert_chain_pems[0].write_to_path(made.certificate)
    certificate.private_key_pem.write_to_path(made.key)
    return made
