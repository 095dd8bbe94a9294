"""ClusterMap: the owner of each slot, and the moves in progress. It is a value: every change creates a new one."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import astuple, dataclass, field
from itertools import groupby

from ..slots import META, SLOTS


@dataclass(frozen=True, slots=True)
class ShardGroup:
    """A group that stores slots, or the meta group."""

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

    def has_left(self, node: int) -> bool:
        """Return True if the group needs the replica of `node` no more."""
        return node in self.former and node not in self.parting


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
    """The map. Each change raises `version`."""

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

    level: int = 1
    """The level of the meta group (`levels`). What follows is empty at level 1."""
    meta: ShardGroup | None = None
    """The members of the meta group, once its leader has reported them."""
    levels: Mapping[int, int] = field(default_factory=dict)
    """The newest level that each node has reported, by id."""
    replaced: tuple[int, ...] = ()
    """Nodes that were replaced. Each stays in `nodes` until it has left its last group."""
    origin: str = ""
    """The history in which the map has last skipped versions (`origin`); empty if it never has."""

    def all_groups(self) -> dict[int, ShardGroup]:
        """Return the shard groups, and the meta group as number META if its members are known."""
        return dict(self.groups) if self.meta is None else {META: self.meta, **self.groups}

    def is_changing(self) -> bool:
        """Return True if the members of a group are being changed."""
        return any(group.change for group in self.all_groups().values())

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
        document: dict[str, object] = {
            "version": self.version,
            "last_group": self.last_group,
            "nodes": dict(sorted(self.nodes.items())),
            "peers": dict(sorted(self.peers.items())),
            "groups": {number: astuple(group) for number, group in sorted(self.groups.items())},
            "owners": [[owner, len(list(run))] for owner, run in groupby(self.owners)],
            "moves": {slot: [one.number, one.to, one.is_cancelled] for slot, one in sorted(self.moves.items())},
            "is_balancing": self.is_balancing,
        }
        if self.level > 1:  # nodes of level 1 compare these bytes with their own; as clients they skip other keys
            document["level"] = self.level
            document["meta"] = self.meta and astuple(self.meta)
            document["levels"] = dict(sorted(self.levels.items()))
            document["replaced"] = self.replaced
        if self.origin:
            document["origin"] = self.origin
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
                level=document.get("level", 1),
                meta=_decode_group(*document["meta"]) if document.get("meta") else None,
                levels={int(id): level for id, level in document.get("levels", {}).items()},
                replaced=tuple(document.get("replaced", ())),
                origin=document.get("origin", ""),
            )
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"expected a map of slots, got {data[:60]!a}") from error


def _decode_group(
    nodes: list[int], leaves: bool, founders: list[int], change: int, parting: list[int], former: list[int]
) -> ShardGroup:
    return ShardGroup(tuple(nodes), leaves, tuple(founders), change, tuple(parting), tuple(former))
