"""Nodes that a command names by their addresses: ids that were drawn at random are hard to know and to type."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Collection

from pyraft.admin.errors import RefusedError, UnavailableError
from pyraft.admin.status import ClusterStatus, NodeSummary


def resolve_addresses(options: Namespace, status: ClusterStatus) -> list[str]:
    """Replace the addresses in `options` by ids. Return those that are left out, because they are to be removed and no
    member has them: a command may be repeated. Raises RefusedError, UnavailableError.
    """
    gone: list[str] = []

    def leaving(named: Collection[int | str], but: Collection[int] = ()) -> list[int]:
        found = {one: _member_at(status, one, but) for one in named if isinstance(one, str)}
        gone.extend(address for address, node in found.items() if node is None)
        return [one for one in named if isinstance(one, int)] + [node.id for node in found.values() if node]

    if options.command == "remove":
        options.ids = [leaving(ids) for ids in options.ids]
    elif options.command == "add":
        options.nodes = [[(_id(status, id), address or _at(id)) for id, address in nodes] for nodes in options.nodes]
        coming = {id for nodes in options.nodes for id, _ in nodes}
        options.replace = leaving(options.replace, but=coming)  # a successor may have the same address
        if gone and not coming <= {node.id for node in status.nodes if node.groups}:
            raise _nobody_at(status, gone[0])
    elif options.command == "transfer":
        options.to = _id(status, options.to)
    elif options.command in ("drain", "snapshot"):
        options.node = _id(status, options.node)
    if gone and not all(group.has_quorum for group in status.groups):
        raise UnavailableError(f"no member is known at {gone[0]}, but there is no quorum to confirm it", "no_quorum")
    return gone


def _at(named: int | str) -> str:
    return named if isinstance(named, str) else ""


def _id(status: ClusterStatus, named: int | str) -> int:
    """Return the member at an address, or else the node there that has answered and waits to be added."""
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
