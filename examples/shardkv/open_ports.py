"""Warns about `serve --grpc`, `--http` and `--admin` ports that are less secure than an operator would expect.

The library checks the peer and client ports itself. Unsecured ("open") ports still work, and `ctl status` lists them.
"""

from __future__ import annotations

import ipaddress
import logging
from argparse import Namespace

logger = logging.getLogger(__name__)


def find_and_warn(given: Namespace, has_tls: bool) -> list[str]:
    """Warn about unsecured ports and return their descriptions. `has_tls`: the peer and client ports use TLS."""
    found = []
    if given.grpc and not (given.grpc_tls or given.grpc_ca) and (has_tls or not _is_loopback(given.grpc)):
        found.append(f"gRPC port {given.grpc}")
        logger.warning(
            "the gRPC port %s is open: whoever reaches it can read and write all keys and change the groups, without a "
            "certificate. Add %s",
            given.grpc,
            "--grpc-ca"
            if given.grpc_cert
            else "--grpc-tls"
            if has_tls
            else "--tls-ca, --tls-cert, --tls-key, --grpc-tls",
        )
    if given.http and not _is_loopback(given.http):
        found.append(f"HTTP port {given.http}")
        logger.warning(
            "the HTTP port %s is open: whoever reaches it can read the map and the metrics. Open it at 127.0.0.1, and "
            "take the metrics from --admin",
            given.http,
        )
    if given.admin and not has_tls and not _is_loopback(given.admin):  # the library warns of it
        found.append(f"admin port {given.admin}")
    return found


def _is_loopback(address: str) -> bool:
    """Return whether `address` is local. Duplicates `pyraft.admin.is_loopback`, which needs an optional extra."""
    name = address.rpartition("//")[2].rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(name).is_loopback
    except ValueError:
        return name.lower() == "localhost" or address.startswith("unix:")
