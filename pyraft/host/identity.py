"""Identity: which cluster, which node, which data directory, which start of the process.

Raft trusts that an id stands for one log, and that all who speak to each other share one history. Mistakes of operators
break both: a founder with another list, an emptied directory under a used id, two processes under one id. So every
handshake carries an identity, and both sides check it (`net.nodes`). This guards against mistakes, not against
attackers: whoever reaches the port may say what he likes, unless certificates are used.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import lru_cache
from hashlib import blake2b
from ipaddress import IPv6Address, ip_address
from typing import Final
from urllib.parse import urlsplit

from pyraft.host.base.arguments import as_int, check_type

MAX_ID: Final = 2**63 - 1
MAX_ADDRESS_BYTES: Final = 300

_ID_BYTES: Final = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The identity of a process, as it says in every handshake."""

    cluster: str
    """The name that the operator chose."""
    cluster_id: str
    """Made from the name and the founding members (`cluster_id`); empty for a node that no member has let in yet."""
    node: int
    """In [1, 2^63). An id stands for one data directory for ever."""
    directory: int
    """A random number, drawn when the data directory was made: an emptied directory has another."""
    incarnation: int
    """The number of processes that have started with this directory, this one included."""

    @staticmethod
    def of_new_directory(cluster: str, cluster_id: str, node: int, random: Callable[[int], int]) -> Identity:
        """Return that of a directory with which no process has started; `random` returns so many random bits. For
        `node` 0, the id is drawn.
        """
        directory = 1 + random(62)
        node = as_int("node", node or drawn_id(directory))
        return Identity(cluster=cluster, cluster_id=cluster_id, node=node, directory=directory, incarnation=0)


def drawn_id(directory: int) -> int:
    """Return the id, of nine digits, of a node that was given none, from the random number of its directory."""
    return 10**8 + directory % (9 * 10**8)


def cluster_id(name: str, founders: Mapping[int, str]) -> str:
    """Return the id of a cluster, 32 hexadecimal digits, from its `name` and its `founders` (addresses by node).

    The order and the spelling of the addresses do not matter. Raises ValueError for an invalid address.
    """
    members = ",".join(f"{id}={normalize_address(address)}" for id, address in sorted(founders.items()))
    return blake2b(f"{name}\n{members}".encode(), digest_size=_ID_BYTES).hexdigest()


def group_number(name: str) -> int:
    """Return the number that stands for the group `name` in messages and in the log; in [1, 2^63)."""
    return int.from_bytes(blake2b(name.encode(), digest_size=8).digest()) >> 1 or 1


def founding_number(cluster: str, name: str, founders: Collection[int]) -> int:
    """Return a number that two groups of one name, founded by other members, do not share; in [1, 2^32)."""
    text = f"{cluster}\n{name}\n{sorted(founders)}"
    return int.from_bytes(blake2b(text.encode(), digest_size=4).digest()) or 1


@lru_cache(maxsize=1024)  # few are known, and each handshake names some
def normalize_address(text: str) -> str:
    """Return the address of a node in its normal form, `host:port`.

    `text` may also be a URL. `localhost` becomes 127.0.0.1. Raises ValueError if the address is invalid, or if no other
    node could reach it.
    """
    check_type("an address", text, str, "text of the form host:port")
    said = text.strip()
    url = said if "://" in said else f"raft://{said}"
    if not said.isascii() or len(said) > MAX_ADDRESS_BYTES:
        raise ValueError(f"expected an address host:port, got {said[:60]!a}")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if not host or port is None or parts.username is not None or parts.path not in ("", "/") or parts.query:
        raise ValueError(f"expected an address host:port, got {said[:60]!a}")
    if host == "localhost":
        host = "127.0.0.1"
    try:
        number = ip_address(host)
    except ValueError:
        return f"{host.rstrip('.')}:{port}"
    if number.is_unspecified:
        raise ValueError(
            f"expected an address that other nodes can reach, got {said}: it means any address of a machine"
        )
    return f"[{number}]:{port}" if isinstance(number, IPv6Address) else f"{number}:{port}"
