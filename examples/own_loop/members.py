"""The members and their addresses. Like the keys, they are replicated through the log and kept in snapshots."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from ipaddress import IPv6Address
from typing import Final

_NAME: Final = r"[\w-]{1,63}(?:\.[\w-]{1,63}){0,126}\.?"
_IPV6: Final = r"\[(?P<ipv6>[0-9a-f:.]{2,45})\]"
_ADDRESS: Final = re.compile(rf"(?:http://)?(?P<host>{_NAME}|{_IPV6}):(?P<port>\d{{1,5}})/?", re.ASCII)


class ChangeRefusedError(Exception):
    """A membership change does not fit the current members."""


def check_id(id: int) -> None:
    """Raise ValueError unless `id` is a valid node ID."""
    if not 0 < id < 2**63:
        raise ValueError("a node id is a number from 1 to 2^63 - 1")


def parse_address(text: str) -> str:
    """Normalize `host:port`, or a URL as Go's raftexample accepts it, to `host:port`. Raises ValueError."""
    match = _ADDRESS.fullmatch(text.strip().lower())
    if match is None or not 0 < int(match["port"]) < 2**16:
        raise ValueError(f"expected an address such as http://127.0.0.1:42379, got {text[:80]!a}")
    host = f"[{IPv6Address(match['ipv6'])}]" if match["ipv6"] else match["host"]
    return f"{host}:{int(match['port'])}"


@dataclass(frozen=True)
class Members:
    """The immutable membership: each change returns a new value. Changes are idempotent, so they are safe to retry."""

    addresses: dict[int, str] = field(default_factory=dict)
    removed: frozenset[int] = frozenset()
    """The IDs of removed members. They are never reused, because those nodes may still be running."""

    def changed(self, id: int, address: str | None) -> Members:
        """Return the membership with node `id` added at `address`, or removed if None. Raises ChangeRefusedError."""
        others = {other: place for other, place in self.addresses.items() if other != id}
        if address is None:
            if id not in self.addresses and id not in self.removed:
                raise ChangeRefusedError(f"node {id} is not a member")
            if not others:
                raise ChangeRefusedError(f"node {id} is the last member")
            return Members(others, self.removed | {id})

        if id in self.removed:
            raise ChangeRefusedError(f"node {id} was removed; give the new node a new id")
        if self.addresses.get(id, address) != address:
            raise ChangeRefusedError(f"node {id} is already a member, at {self.addresses[id]}")
        if address in others.values():
            raise ChangeRefusedError(f"another member has the address {address}")
        return Members(others | {id: address}, self.removed)
