"""Explains a certificate that TLS refuses because of its dates."""

from __future__ import annotations

from typing import Final

__all__ = ["explain_dates"]

_WRONG_DATES: Final = {
    9: "its certificate or its CA is not valid yet: compare the clocks of this machine and of the one that issued it",
    10: "its certificate or its CA has expired: renew it, or correct the clock of this machine",
}
"""The texts for OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""


def explain_dates(error: Exception) -> str:
    """Return the cause and the remedy if `error` refuses a certificate for its dates or its CA's; otherwise no text."""
    return _WRONG_DATES.get(getattr(error, "verify_code", 0), "")
