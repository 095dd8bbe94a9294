"""Addresses of admin ports, and the names in certificates."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from pyraft.user_input import quoted, typed_text


def split(address: str) -> tuple[str, str, int]:
    """Return the scheme (empty if there is none), host and port of `host:port`, or of such a URL. Raises ValueError."""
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


def join_address(host: str, port: int) -> str:
    """Return `host:port`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(host: str) -> bool:
    """Return True if only this machine reaches `host`, an address or a name."""
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def is_wildcard(host: str) -> bool:
    """Return True if `host` means every address of a machine."""
    return host in ("0.0.0.0", "::")


def certificate_names(certificate: Mapping[str, Any] | None) -> set[str]:
    """Return the DNS names and IP addresses among the subjectAltNames of what `getpeercert` has returned."""
    names = (certificate or {}).get("subjectAltName", ())
    addresses = {str(ipaddress.ip_address(name.strip())) for kind, name in names if kind == "IP Address"}
    return addresses | {name.lower() for kind, name in names if kind == "DNS"}


def names_a_node(names: set[str], node_name: str) -> bool:
    """Return True if one of `names` is a node's, by the pattern of `TlsFiles.node_name`."""
    pattern = r"\d+".join(map(re.escape, node_name.lower().split("{id}")))
    return bool(node_name) and any(re.fullmatch(pattern, name) for name in names)
