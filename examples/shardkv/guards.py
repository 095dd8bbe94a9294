"""Checks that `ctl` and gRPC run before sending a map change, to refuse changes that could never finish."""

from __future__ import annotations

from collections.abc import Sequence

from .meta.changes import RefusedError
from .routes import Routes
from .slots import META
from .survey import survey


async def check_join(routes: Routes, groups: Sequence[Sequence[int]]) -> None:
    """Raise RefusedError if a new group would have no quorum: it could never take its slots."""
    down = await _down(routes, [node for nodes in groups for node in nodes])
    for nodes in groups:
        dead = [node for node in nodes if node in down]
        if dead and 2 * len(dead) >= len(nodes):
            raise down[dead[0]]


async def check_members(routes: Routes, number: int, nodes: Sequence[int]) -> None:
    """Raise RefusedError if a new member is down: the change could not finish, and removed members cannot return."""
    if number == META:
        _check_protocol_version(routes)
    group = routes.map.all_groups().get(number)
    down = await _down(routes, [node for node in nodes if group is None or node not in group.nodes])
    if down:
        raise down[min(down)]


async def check_replace(routes: Routes, old: int, new: int) -> None:
    """Raise RefusedError if node `new` is down, or if a different node has already replaced `old`."""
    _check_protocol_version(routes)
    if old in routes.map.replaced and not any(new in group.nodes for group in routes.map.all_groups().values()):
        raise RefusedError(f"node {old} was replaced already, and not by node {new}; `ctl status` shows the members")
    if down := await _down(routes, [new]):
        raise down[new]


def _check_protocol_version(routes: Routes) -> None:
    if routes.map.meta is None:
        raise RefusedError(
            "the meta group keeps its members until all of them have run this release at the same time: upgrade or "
            "start the others; if one is lost for good, use `pyraft recover --group meta`"
        )


async def _down(routes: Routes, nodes: Sequence[int]) -> dict[int, RefusedError]:
    found = await survey(routes.map, routes.tls, {*nodes})
    problems = {node: found.problem(node) for node in found.reports}
    return {
        node: RefusedError(
            f"node {node} {why}: start it first" if why.startswith("does") else f"node {node} is down: {why}"
        )
        for node, why in problems.items()
        if why
    }
