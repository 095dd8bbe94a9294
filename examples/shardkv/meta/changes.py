"""Map changes. Each function takes a map and returns the next one, or raises RefusedError."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from pyraft.host.identity import MAX_ID

from ..slots import META
from . import balance
from .cluster_map import ClusterMap, Move, ShardGroup


class RefusedError(Exception):
    """The shard map does not allow the change. The message says why."""


def announce(old: ClusterMap, node: int, address: str, peer: str, level: int = 0) -> ClusterMap:
    """Record a node's client address, peer address and, unless `level` is 0, its newest protocol version."""
    if not 0 < node <= MAX_ID:
        raise RefusedError(f"expected the id of a node from 1 to 2^63 - 1, got {node}")
    if node in old.replaced and node not in old.nodes:
        raise RefusedError(f"node {node} was replaced; to come back it needs a new id and an empty directory")
    levels = {**old.levels, node: level} if level else old.levels
    return replace(old, nodes={**old.nodes, node: address}, peers={**old.peers, node: peer}, levels=levels)


def note_meta(old: ClusterMap, nodes: Sequence[int]) -> ClusterMap:
    """Record the meta group's members: the initial members, or those left by a recovery."""
    before = old.meta or ShardGroup(tuple(nodes))
    former = tuple(node for node in dict.fromkeys((*before.former, *before.members())) if node not in nodes)
    levels = {**dict.fromkeys(nodes, old.level), **old.levels}
    return _forget_replaced(replace(old, meta=ShardGroup(tuple(nodes), former=former), levels=levels))


def begin(old: ClusterMap, origin: str, version: int) -> ClusterMap:
    """Advance the map to at least `version`, unless it has already skipped versions for `origin`."""
    return old if origin == old.origin else replace(old, origin=origin, version=max(old.version, version))


def replace_node(old: ClusterMap, node: int, new: int) -> ClusterMap:
    """Replace `node` with `new` in all its groups. `node` is dropped from the map once it has left them."""
    if old.meta is None:
        raise RefusedError("the members of the meta group are not known yet; try again")
    _check_known(old, [new])
    if node == new or (node not in old.peers and node not in old.meta.nodes):
        raise RefusedError(f"expected a node of the cluster and another one to take its place, got {node} and {new}")
    changed = old
    for number, group in old.all_groups().items():
        if node in group.nodes and new in group.nodes:
            raise RefusedError(f"node {new} is a member of group {number} already; choose another one, or start one")
        if node in group.nodes:
            changed = change_members(changed, number, [new if one == node else one for one in group.nodes])
    return _forget_replaced(replace(changed, replaced=tuple(sorted({*old.replaced, node}))))


def _forget_replaced(old: ClusterMap) -> ClusterMap:
    """Drop replaced nodes that have no replica left from `nodes`.

    They stay in `peers`, since an initial member of a group that starts late needs the other members' addresses.
    """
    gone = {*old.replaced} - {node for group in old.all_groups().values() for node in group.members()}
    return replace(old, nodes={node: address for node, address in old.nodes.items() if node not in gone})


def join(old: ClusterMap, members: Sequence[Sequence[int]]) -> ClusterMap:
    """Add a group for each list of nodes, and give it its share of the slots."""
    if not members or not all(members):
        raise RefusedError("expected the nodes of one group at least, got none")
    _check_known(old, [node for nodes in members for node in nodes])
    if any(len({*nodes}) < len(nodes) for nodes in members):
        raise RefusedError("expected each node of a group once, got one twice")
    numbers = range(old.last_group + 1, old.last_group + 1 + len(members))
    joined = {number: ShardGroup(tuple(nodes)) for number, nodes in zip(numbers, members, strict=True)}
    return rebalance(replace(old, last_group=numbers[-1], groups={**old.groups, **joined}))


def change_members(old: ClusterMap, number: int, nodes: Sequence[int]) -> ClusterMap:
    """Set a group's target members. A change already in progress is redirected to this target."""
    group = _any_group(old, number)
    _check_known(old, nodes if old.meta is None else {*nodes} - {*group.nodes})
    if not nodes or len({*nodes}) < len(nodes):
        raise RefusedError("expected the nodes of the group, each once")
    if back := sorted({*nodes} & {*group.former}):
        raise RefusedError(f"node {back[0]} has left group {number} for good, or is about to; choose another one")
    early = sorted(node for node in {*nodes} - {*group.nodes} if old.levels.get(node, 0) < old.level)
    if old.meta is not None and early:
        raise RefusedError(f"node {early[0]} has not reported level {old.level}; start it with this release first")
    if {*nodes} == {*group.nodes}:
        return old
    going = tuple(node for node in group.nodes if node not in nodes)
    changed = replace(
        group,
        nodes=tuple(nodes),
        founders=group.founders or group.nodes,
        change=old.version + 1,
        parting=(*group.parting, *going),
        former=(*group.former, *going),
    )
    return _with_group(old, number, changed)


def members_after(old: ClusterMap, number: int, node: int, is_added: bool) -> list[int]:
    """Return a group's member list with `node` added or removed."""
    nodes = _any_group(old, number).nodes
    if (node in nodes) == is_added:
        raise RefusedError(f"node {node} is {'already' if is_added else 'not'} a member of group {number}")
    if nodes == (node,):
        raise RefusedError(f"node {node} is the last member of group {number}")
    return [*nodes, node] if is_added else [one for one in nodes if one != node]


def settle(old: ClusterMap, number: int, change: int) -> ClusterMap:
    """Record that a group's membership change is complete. Does nothing if a later change has started."""
    group = old.all_groups().get(number)
    if group is None or group.change != change:
        return old
    return _forget_replaced(_with_group(old, number, replace(group, change=0, parting=())))


def _with_group(old: ClusterMap, number: int, group: ShardGroup) -> ClusterMap:
    return replace(old, meta=group) if number == META else replace(old, groups={**old.groups, number: group})


def leave(old: ClusterMap, number: int) -> ClusterMap:
    """Start moving all of a group's slots to other groups. The group is removed once it has none."""
    group = _group(old, number)
    if group.is_leaving:
        raise RefusedError(f"group {number} is leaving already")
    groups = {**old.groups, number: replace(group, is_leaving=True)}
    if all(other.is_leaving for other in groups.values()):
        raise RefusedError(f"group {number} is the last one: who would have its slots? let another one join first")
    moves = {slot: replace(one, is_cancelled=True) if one.to == number else one for slot, one in old.moves.items()}
    return _settle(replace(old, groups=groups, moves=moves))


def move(old: ClusterMap, slot: int, to: int) -> ClusterMap:
    """Start moving a slot to group `to`. This stops rebalancing, which could move the slot back."""
    if not 0 <= slot < len(old.owners):
        raise RefusedError(f"expected a slot from 0 to {len(old.owners) - 1}, got {slot}")
    if _group(old, to).is_leaving:
        raise RefusedError(f"group {to} is leaving; choose another one")
    if slot in old.moves:
        raise RefusedError(f"slot {slot} is on its way to group {old.moves[slot].to}; wait, or cancel that first")
    if old.owners[slot] == to:
        raise RefusedError(f"slot {slot} is at group {to} already")
    return replace(_begin(old, {slot: to}), is_balancing=False)


def rebalance(old: ClusterMap) -> ClusterMap:
    """Start the moves that spread the slots evenly. Slots already moving may need another move, which `end` starts."""
    if not old.staying():
        raise RefusedError("there is no group that slots could go to; let one join first")
    new = _begin(old, balance.rebalance(old.homes(), old.staying(), old.moves))
    return replace(new, is_balancing=bool(new.moves))


def cancel(old: ClusterMap, slot: int) -> ClusterMap:
    """Mark a slot's move as cancelled. The mover undoes it, unless the receiving group already owns the slot.

    This stops rebalancing, which would move the slot again.
    """
    if slot not in old.moves:
        raise RefusedError(f"slot {slot} is not on its way")
    if old.owners[slot] == META:
        raise RefusedError(f"slot {slot} was at no group yet, so there is nothing to go back to")
    moves = {**old.moves, slot: replace(old.moves[slot], is_cancelled=True)}
    return replace(old, moves=moves, is_balancing=False)


def end(old: ClusterMap, slot: int, number: int, is_moved: bool) -> ClusterMap:
    """Record that move `number` has completed (`is_moved`) or was undone. Does nothing if already recorded."""
    ended = old.moves.get(slot)
    if ended is None or ended.number != number:
        return old
    owners = list(old.owners)
    owners[slot] = ended.to if is_moved else owners[slot]
    moves = {other: one for other, one in old.moves.items() if other != slot}
    new = replace(old, owners=tuple(owners), moves=moves)
    if not is_moved or len(new.staying()) < len(new.groups):  # otherwise no slot needs a new group
        new = _settle(new)
    return rebalance(new) if new.is_balancing and not new.moves else new


def _settle(old: ClusterMap) -> ClusterMap:
    """Start moving slots out of the leaving groups, and remove the leaving groups that have none left."""
    new = _begin(old, balance.assign_homeless_slots(old.homes(), old.staying()))
    used = {*new.owners, *(one.to for one in new.moves.values())}
    groups = {number: group for number, group in new.groups.items() if not group.is_leaving or number in used}
    return _forget_replaced(replace(new, groups=groups))


def _begin(old: ClusterMap, homes: Mapping[int, int]) -> ClusterMap:
    """Start moves, numbered with the map's next version. Slots already moving keep their current move."""
    begun = {slot: Move(old.version + 1, to) for slot, to in homes.items()}
    return replace(old, moves={**begun, **old.moves})


def _check_known(old: ClusterMap, nodes: Collection[int]) -> None:
    """Raise RefusedError if a node has never reported its address, or was replaced."""
    if gone := sorted({*nodes} & {*old.replaced}):
        raise RefusedError(f"node {gone[0]} was replaced; choose another one")
    if unknown := sorted({*nodes} - old.nodes.keys()):
        raise RefusedError(f"node {unknown[0]} is not known; start it first")


def _any_group(old: ClusterMap, number: int) -> ShardGroup:
    return old.meta if number == META and old.meta is not None else _group(old, number)


def _group(old: ClusterMap, number: int) -> ShardGroup:
    if number not in old.groups:
        known = ", ".join(map(str, old.groups)) or "none"
        raise RefusedError(f"there is no group {number}; there are: {known}")
    return old.groups[number]
