"""Command-line options of the example servers and clients, for small clusters on one or more machines."""

from __future__ import annotations

import re
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pyraft.host import DataDirectoryError, HostOptions
from pyraft.host.support import check_reach
from pyraft.user_input import argument, printable, typed_list, typed_members, typed_path, typed_text

CANNOT_START = (DataDirectoryError, OSError, ValueError)
"""The errors that keep a node from starting: invalid options, or an unusable data directory or port."""

CLUSTER = "1=127.0.0.1:9101,2=127.0.0.1:9102,3=127.0.0.1:9103"
SERVERS = "127.0.0.1:8101,127.0.0.1:8102,127.0.0.1:8103"


def add_server_options(parser: ArgumentParser) -> None:
    parser.add_argument("--id", type=int, required=True, help="this node's id, which must be listed in --cluster")
    parser.add_argument("--cluster", default=CLUSTER, help="ID=HOST:PORT of all nodes, with commas (%(default)s)")
    parser.add_argument(
        "--listen", type=typed_text, help="HOST:PORT for clients (127.0.0.1:8101 for node 1, and so on)"
    )
    parser.add_argument("--data-dir", type=argument(typed_path), help="(node-1 for node 1, and so on)")
    parser.add_argument("--insecure", action="store_true", help="listen beyond loopback; only for a trusted network")


def add_client_options(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--servers",
        type=argument(_servers),
        default=SERVERS,
        help="comma-separated HOST:PORT of some or all servers (%(default)s)",
    )


def _servers(text: str) -> list[str]:
    servers = typed_list(text)
    if not servers or not all(re.fullmatch(r"\S+:\d+", one) for one in servers):
        raise ValueError(f"expected HOST:PORT with commas between them, got {text!r}")
    return servers


@contextmanager
def errors_in_a_line(name: str, *errors: type[Exception]) -> Iterator[None]:
    """If the block raises one of `errors`, print a one-line message and exit with status 1."""
    try:
        yield
    except errors as error:
        sys.exit(printable(f"{name}: {error}"))


def host_options(given: Namespace, cluster: str) -> HostOptions:
    """Build `HostOptions` from the command line. Raises ValueError."""
    founders = typed_members(given.cluster)
    options = HostOptions(
        cluster=cluster,
        node=given.id,
        founders=founders,
        data_dir=given.data_dir or Path(f"node-{given.id}"),
        client_address=given.listen or f"127.0.0.1:{8100 + given.id}",
        insecure=given.insecure,
    )
    way_out = "Only on a network that you trust, add --insecure"
    for kind, address in (("node", founders.get(given.id)), ("client", options.client_address)):
        if address:
            check_reach(kind, address, insecure=given.insecure, way_out=way_out)
    return options
