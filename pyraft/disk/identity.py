"""Identity: identifies a process by its cluster, node id, data directory and start count.

Raft assumes that a node id always refers to the same log, and that all nodes in contact share one history. Operator
mistakes break both: an initial member with a different member list, an emptied directory under a used id, or two
processes with one id. So every handshake carries an identity, which both sides check. This guards against mistakes, not
attackers: without certificates, anyone who reaches the port can claim any identity.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import lru_cache
from hashlib import blake2b
from ipaddress import IPv6Address, ip_address
from typing import Final
from urllib.parse import urlsplit

from pyraft.util.arguments import as_int, check_type

MAX_ID: Final = 2**63 - 1
MAX_ADDRESS_BYTES: Final = 300

_ID_BYTES: Final = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The identity that a process sends in every handshake."""

    cluster: str
    """The cluster name that the operator chose."""
    cluster_id: str
    """A hash of the cluster's name and initial members. On a joining node it is empty until a member admits it."""
    node: int
    """The node id, in [1, 2^63). An id belongs to one data directory forever."""
    directory: int
    """A random number generated when the data directory was created, so an emptied directory gets a new one."""
    incarnation: int
    """The number of processes that have started with this directory, this one included."""

    @staticmethod
    def of_new_directory(cluster: str, cluster_id: str, node: int, random: Callable[[int], int]) -> Identity:
        """Return the identity for a new data directory. `random(n)` returns n random bits. If `node` is 0, a random
        node id is generated.
        """
        directory = 1 + random(62)
        node = as_int("node", node or drawn_id(directory))
        return Identity(cluster=cluster, cluster_id=cluster_id, node=node, directory=directory, incarnation=0)


def drawn_id(directory: int) -> int:
    """Derive a nine-digit node id from a data directory's random number, for a node that was given no id."""
    return 10**8 + directory % (9 * 10**8)


def cluster_id(name: str, founders: Mapping[int, str]) -> str:
    """Return the id of a cluster, 32 hexadecimal digits, from its `name` and its `founders` (addresses by node).

    The order and the spelling of the addresses do not matter. Raises ValueError for an invalid address.
    """
    members = ",".join(f"{id}={normalize_address(address)}" for id, address in sorted(founders.items()))
    return blake2b(f"{name}\n{members}".encode(), digest_size=_ID_BYTES).hexdigest()


def group_number(name: str) -> int:
    """Return the number in [1, 2^63) that identifies the group `name` in messages and in the log."""
    return int.from_bytes(blake2b(name.encode(), digest_size=8).digest()) >> 1 or 1


def founding_number(cluster: str, name: str, founders: Collection[int]) -> int:
    """Return a hash in [1, 2^32) that distinguishes groups with the same name but different initial members."""
    text = f"{cluster}\n{name}\n{sorted(founders)}"
    return int.from_bytes(blake2b(text.encode(), digest_size=4).digest()) or 1


@lru_cache(maxsize=1024)  # the same few addresses recur in every handshake
def normalize_address(text: str) -> str:
    """Return the address of a node in its normal form, `host:port`.

    `text` may also be a URL. `localhost` becomes 127.0.0.1. Raises ValueError if the address is invalid, or if no other
    node could reach it.
    """
    check_type("an address", text, str, "text of the form host:port")
    stripped = text.strip()
    url = stripped if "://" in stripped else f"raft://{stripped}"
    if not stripped.isascii() or len(stripped) > MAX_ADDRESS_BYTES:
        raise ValueError(f"expected an address host:port, got {stripped[:60]!a}")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if not host or port is None or parts.username is not None or parts.path not in ("", "/") or parts.query:
        raise ValueError(f"expected an address host:port, got {stripped[:60]!a}")
    if host == "localhost":
        host = "127.0.0.1"
    try:
        number = ip_address(host)
    except ValueError:
        return f"{host.rstrip('.')}:{port}"
    if number.is_unspecified:
        raise ValueError(
            f"expected an address that other nodes can reach, got {stripped}: it means any address of a machine"
        )
    return f"[{number}]:{port}" if isinstance(number, IPv6Address) else f"{number}:{port}"
