"""ClusterMap: the owner of each slot, and the moves in progress. It is a value: every change creates a new one."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import astuple, dataclass, field
from itertools import groupby

from ..slots import META, SLOTS


@dataclass(frozen=True, slots=True)
class ShardGroup:
    """A group that stores slots."""

    nodes: tuple[int, ...]
    """The members that it shall have, by id."""
    is_leaving: bool = False
    """It gives its slots away, and ends."""
    founders: tuple[int, ...] = ()
    """The members that it began with, if they have changed since."""
    change: int = 0
    """The version of the map with which the change of members began that is under way; 0 if none is."""
    parting: tuple[int, ...] = ()
    """Members that go when it ends, and serve until then."""
    former: tuple[int, ...] = ()
    """All that have gone or are to go. None comes back: an id stands for one log for ever."""

    def members(self) -> tuple[int, ...]:
        """Return the nodes that have a replica, or are to have one."""
        return (*self.nodes, *self.parting)


@dataclass(frozen=True, slots=True)
class Move:
    """A slot on its way to the group `to`. `number`: the version of the map with which it began, which no other move of
    the slot has; `is_cancelled`: it is to be undone, unless `to` owns the slot already.
    """

    number: int
    to: int
    is_cancelled: bool = False


@dataclass(frozen=True, slots=True)
class ClusterMap:
    """The map. Each change makes `version` one higher."""

    version: int = 0
    last_group: int = META
    """The highest number that a group ever had; the next one gets a higher one."""
    nodes: Mapping[int, str] = field(default_factory=dict)
    """The addresses at which nodes serve clients, by id."""
    groups: Mapping[int, ShardGroup] = field(default_factory=dict)
    owners: tuple[int, ...] = (META,) * SLOTS
    """The group that owns each slot; META for a slot that none ever owned."""
    moves: Mapping[int, Move] = field(default_factory=dict)
    """The moves that have not ended, by slot. Until then the owner is the group that the slot leaves."""

    is_balancing: bool = False
    """Once these moves have ended, others follow, until the slots are spread evenly."""

    peers: Mapping[int, str] = field(default_factory=dict)
    """The addresses at which nodes reach each other, by id."""

    def homes(self) -> list[int]:
        """Return the group that each slot will belong to once all moves have ended."""
        homes = list(self.owners)
        for slot, move in self.moves.items():
            if not move.is_cancelled:
                homes[slot] = move.to
        return homes

    def staying(self) -> list[int]:
        """Return the groups that slots may be given to."""
        return [number for number, group in self.groups.items() if not group.is_leaving]

    def encode(self) -> bytes:
        """Return it as JSON: equal maps give equal bytes. Owners are written as runs of slots."""
        document = {
            "version": self.version,
            "last_group": self.last_group,
            "nodes": dict(sorted(self.nodes.items())),
            "peers": dict(sorted(self.peers.items())),
            "groups": {number: astuple(group) for number, group in sorted(self.groups.items())},
            "owners": [[owner, len(list(run))] for owner, run in groupby(self.owners)],
            "moves": {slot: [one.number, one.to, one.is_cancelled] for slot, one in sorted(self.moves.items())},
            "is_balancing": self.is_balancing,
        }
        return json.dumps(document, separators=(",", ":")).encode()

    @staticmethod
    def decode(data: bytes) -> ClusterMap:
        """Read what `encode` wrote. Raises ValueError."""
        try:
            document = json.loads(data)
            return ClusterMap(
                version=document["version"],
                last_group=document["last_group"],
                nodes={int(id): address for id, address in document["nodes"].items()},
                peers={int(id): address for id, address in document["peers"].items()},
                groups={int(number): _decode_group(*group) for number, group in document["groups"].items()},
                owners=tuple(owner for owner, count in document["owners"] for _ in range(count)),
                moves={int(slot): Move(*move) for slot, move in document["moves"].items()},
                is_balancing=document["is_balancing"],
            )
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"expected a map of slots, got {data[:60]!a}") from error


def _decode_group(
    nodes: list[int], leaves: bool, founders: list[int], change: int, parting: list[int], former: list[int]
) -> ShardGroup:
    return ShardGroup(tuple(nodes), leaves, tuple(founders), change, tuple(parting), tuple(former))
