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
    """The ids of the group's target members."""
    is_leaving: bool = False
    """True if the group is handing over its slots and will then be removed."""
    founders: tuple[int, ...] = ()
    """The group's initial members; empty if its membership has never changed."""
    change: int = 0
    """The map version at which the current membership change began; 0 if none is in progress."""
    parting: tuple[int, ...] = ()
    """Members being removed by the current change. They serve until it completes."""
    former: tuple[int, ...] = ()
    """All members that have left or are leaving. They can never return, since an id is tied to one log."""

    def members(self) -> tuple[int, ...]:
        """Return the nodes that have a replica, or are to have one."""
        return (*self.nodes, *self.parting)

    def has_left(self, node: int) -> bool:
        """Return True if the group no longer needs the replica on `node`."""
        return node in self.former and node not in self.parting


@dataclass(frozen=True, slots=True)
class Move:
    """A slot's move to group `to`.

    `number` is the map version at which the move began, unique among this slot's moves. `is_cancelled` asks to undo the
    move, unless `to` already owns the slot.
    """

    number: int
    to: int
    is_cancelled: bool = False


@dataclass(frozen=True, slots=True)
class ClusterMap:
    """The cluster's nodes, groups, slot owners and moves. Each change raises `version`."""

    version: int = 0
    last_group: int = META
    """The highest group number ever used. Numbers are not reused."""
    nodes: Mapping[int, str] = field(default_factory=dict)
    """The addresses at which nodes serve clients, by id."""
    groups: Mapping[int, ShardGroup] = field(default_factory=dict)
    owners: tuple[int, ...] = (META,) * SLOTS
    """The group that owns each slot; META for a slot that none ever owned."""
    moves: Mapping[int, Move] = field(default_factory=dict)
    """Moves in progress, by slot. Until a move ends, `owners` names the source group."""

    is_balancing: bool = False
    """True while rebalancing: more moves follow the current ones until the slots are spread evenly."""

    peers: Mapping[int, str] = field(default_factory=dict)
    """The addresses at which nodes reach each other, by id."""

    level: int = 1
    """The meta group's protocol version (`levels`). The fields below are empty at protocol version 1."""
    meta: ShardGroup | None = None
    """The members of the meta group, once its leader has reported them."""
    levels: Mapping[int, int] = field(default_factory=dict)
    """The newest protocol version that each node has reported, by id."""
    replaced: tuple[int, ...] = ()
    """Nodes that were replaced. Each stays in `nodes` until it has left its last group."""
    origin: str = ""
    """Identifies the restore or recovery for which the map last skipped versions (`origin`); empty if none."""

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
        """Return the groups that are not leaving, and so may receive slots."""
        return [number for number, group in self.groups.items() if not group.is_leaving]

    def encode(self) -> bytes:
        """Encode the map as canonical JSON, with the owners run-length encoded."""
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
        if self.level > 1:  # level 1 replicas compare these bytes with their own; level 1 clients ignore extra keys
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
