"""Addresses of admin ports."""

from __future__ import annotations

from urllib.parse import urlsplit

from pyraft.net import open_ports
from pyraft.user_input import quoted, typed_text


def split(address: str) -> tuple[str, str, int]:
    """Split `host:port` or an HTTP(S) URL into scheme (empty if absent), host and port. Raises ValueError."""
    if not isinstance(address, str):
        raise TypeError(f"expected the address of an admin port as a str, HOST:PORT, got {address!r}")
    text = typed_text(address)
    try:
        parts = urlsplit(text if "://" in text else f"//{text}")
        host, port = parts.hostname, parts.port
        is_plain = parts.path in ("", "/") and not (parts.query or parts.fragment or "@" in parts.netloc)
        if host and port is not None and is_plain and parts.scheme in ("", "http", "https") and " " not in host:
            return parts.scheme, host.encode("idna").decode(), port
    except ValueError:
        pass
    raise ValueError(f"expected the address of an admin port, HOST:PORT, got {quoted(text)}")


def is_loopback(host: str) -> bool:
    """Return True if `host` is a loopback address or `localhost`."""
    return open_ports.is_loopback(f"{host}:0")


def is_wildcard(host: str) -> bool:
    """Return True if `host` means every address of a machine."""
    return host in ("0.0.0.0", "::")
