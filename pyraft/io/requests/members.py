"""Members: the addresses of a group's members, which are replicated through its log and kept in its snapshots."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from pyraft.util.errors import ChangeRefusedError


@dataclass(frozen=True)
class Members:
    """The immutable membership: each change returns a new value. Changes are idempotent, so they are safe to retry."""

    addresses: dict[int, str] = field(default_factory=dict)
    """The address of each member. It is empty for an initial member that was given as a plain `Peer(id)`."""
    removed: frozenset[int] = frozenset()
    """The ids of removed members. They are never used again, because those nodes may still be running."""

    def changed(self, id: int, address: str | None) -> Members:
        """Return the membership with node `id` added at `address`, or removed if None. Raises ChangeRefusedError.

        Every node decides with this whether it skips a committed change, so its refusals must never change.
        """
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
            raise ChangeRefusedError(f"node {id} is already a member, at {self.addresses[id] or 'its first address'}")
        if address and address in others.values():
            raise ChangeRefusedError(f"another member has the address {address}")
        return Members(others | {id: address}, self.removed)

    def export(self) -> dict[str, Any]:
        """Return a copy as plain data."""
        return {"addresses": dict(self.addresses), "removed": sorted(self.removed)}

    @staticmethod
    def restore(data: Mapping[str, Any]) -> Members:
        """Return the members in a result of `export`, whose keys JSON may have made strings. Raises ValueError."""
        try:
            addresses = {int(id): address for id, address in data["addresses"].items()}
            if all(isinstance(address, str) for address in addresses.values()):
                return Members(addresses, frozenset(map(int, data["removed"])))
        except (AttributeError, LookupError, TypeError, ValueError):
            pass
        raise ValueError(f"members is {data!r:.80}; expected a result of export_members()")
