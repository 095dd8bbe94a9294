"""Resolve node addresses on the command line to ids, because random ids are hard to remember and type."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Collection

from pyraft.admin.errors import RefusedError, UnavailableError
from pyraft.admin.status import ClusterStatus, NodeSummary


def resolve_addresses(options: Namespace, status: ClusterStatus) -> None:
    """Replace the addresses in `options` by ids. Raises RefusedError, UnavailableError."""
    if options.command == "remove":
        options.ids = [[_leaving(status, one) for one in ids] for ids in options.ids]
    elif options.command == "add":
        options.new_ids = {id for nodes in options.nodes for id, address in nodes if address}
        options.nodes = [[(_id(status, id), address or _at(id)) for id, address in nodes] for nodes in options.nodes]
        coming = {id for nodes in options.nodes for id, _ in nodes}
        options.replace = [_leaving(status, one, but=coming) for one in options.replace]
    elif options.command == "transfer":
        options.to = _id(status, options.to)
    elif options.command in ("drain", "snapshot"):
        options.node = _id(status, options.node)


def _leaving(status: ClusterStatus, named: int | str, but: Collection[int] = ()) -> int:
    """Return the id of a node to remove. `named` is an id or an address.

    If no member has the address, return a node that was removed from there, so that the command can be repeated. `but`
    lists ids to ignore: replacement nodes, which may have the same address.
    """
    if isinstance(named, int):
        return named
    if node := _member_at(status, named, but):
        return node.id
    if not all(group.has_quorum for group in status.groups):
        raise UnavailableError(f"no member is known at {named}, but there is no quorum to confirm it", "no_quorum")
    removed = [id for id, address in status.removed.items() if address == named and id not in but]
    if not removed:
        raise _nobody_at(status, named)
    return max(removed)


def _at(named: int | str) -> str:
    return named if isinstance(named, str) else ""


def _id(status: ClusterStatus, named: int | str) -> int:
    """Resolve an id or address to an id. A member at the address is preferred to a node that waits to be added."""
    if isinstance(named, int):
        return named
    node = _member_at(status, named) or next((node for node in status.nodes if node.address == named), None)
    if node is None:
        raise _nobody_at(status, named)
    return node.id


def _member_at(status: ClusterStatus, address: str, but: Collection[int] = ()) -> NodeSummary | None:
    members = [node for node in status.nodes if node.groups and node.id not in but]
    found = [node for node in members if node.address == address]
    if len(found) > 1:
        both = " and ".join(f"{node.id} ({node.state})" for node in found)
        raise RefusedError(f"the members {both} have the same address {address}: name one by its id", "several_nodes")
    if not found and (unknown := [node.id for node in members if not node.address]):
        reason = (
            f"no member is known at {address}, but the address of node {unknown[0]} is not known: name it by its id"
        )
        raise RefusedError(reason, "no_node")
    return found[0] if found else None


def _nobody_at(status: ClusterStatus, address: str) -> RefusedError:
    known = ", ".join(f"{node.id}={node.address}" for node in status.nodes[:9] if node.groups) or "not known"
    return RefusedError(f"no member has the address {address}; the members are {known}", "no_node")
