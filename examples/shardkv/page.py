"""Page: `serve --http HOST:PORT` shows the map of slots, and metrics for Prometheus.

    GET /           the map as a picture, the leaders, and which nodes are up; it updates itself
    GET /map        the map as JSON
    GET /metrics    metrics of the map, of this node and of its host

It shows the map that this node has, which may be a little old. So it also answers when the meta group has no quorum.
It asks for no credentials. On loopback it refuses web pages of other sites, and host names that are not its own.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from html import escape
from typing import Final

from aiohttp import web

from pyraft.admin import Access, AccessRefusedError, HttpPort, Metrics, Role, is_loopback
from pyraft.util.workers import outlive

from .figures import Figures
from .meta.cluster_map import ClusterMap, ShardGroup
from .node import Node
from .slots import META
from .survey import Survey, survey

logger = logging.getLogger(__name__)

_ROW: Final = 64
"""Slots in a row of the picture."""
_SIZE: Final = 14
_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'",
    "Cache-Control": "no-store",
    "Refresh": "1",
}
_STYLE: Final = "body{font:14px sans-serif;margin:2em;color:#222}td,th{padding:.2em 1em .2em 0;text-align:left}"


def colour(group: int) -> str:
    """Return a group's CSS colour, chosen so that consecutive groups contrast."""
    return f"hsl({group * 137 % 360},55%,{60 + group % 3 * 7}%)" if group != META else "#eee"


def draw(found: ClusterMap) -> str:
    """Draw the map as SVG: a square per slot in its owner's colour, with a dot in the target's colour if it is
    moving.
    """
    parts = []
    for slot, owner in enumerate(found.owners):
        x, y = slot % _ROW * _SIZE, slot // _ROW * _SIZE
        move = found.moves.get(slot)
        text = f"slot {slot}: {group_text(owner)}" + (f", on its way to group {move.to}" if move else "")
        size = _SIZE - 1
        parts.append(f'<rect x="{x}" y="{y}" width="{size}" height="{size}" fill="{colour(owner)}">')
        parts.append(f"<title>{text}</title></rect>")
        if move is not None:
            middle = f'cx="{x + size / 2}" cy="{y + size / 2}"'
            parts.append(f'<circle {middle} r="4" fill="{colour(move.to)}" stroke="#222"/>')
    height = -(-len(found.owners) // _ROW) * _SIZE
    return f'<svg role="img" aria-label="slots" width="{_ROW * _SIZE}" height="{height}">{"".join(parts)}</svg>'


def group_text(group: int) -> str:
    """Return a group's display name."""
    return f"group {group}" if group != META else "no group yet"


def render(found: ClusterMap, seen: Survey | None = None) -> str:
    """Render the HTML page. `seen` holds the nodes' status reports."""
    seen = seen or Survey()
    counts = Counter(found.owners)
    coming = Counter(move.to for move in found.moves.values())
    groups = "".join(
        f'<tr><td><svg width="12" height="12"><rect width="12" height="12" fill="{colour(number)}"/></svg>'
        f" {number or 'meta'}</td><td>{counts[number] if number else ''}</td>"
        f"<td>{coming[number] if number else ''}</td>"
        f"<td>{', '.join(map(str, group.nodes))}</td><td>{seen.leader(number) or 'none'}</td>"
        f"<td>{'leaving' if group.is_leaving else ''} {'changing members' if group.change else ''}</td></tr>"
        for number, group in {META: ShardGroup(()), **found.all_groups()}.items()
    )
    nodes = "".join(
        f"<tr><td>{id}</td><td>{escape(address)}</td>"
        f"<td>{escape(seen.state(id)) if id in seen.reports else ''}</td></tr>"
        for id, address in sorted(found.nodes.items())
    )
    return (
        f'<!doctype html><html lang="en"><meta charset="utf-8"><title>shardkv</title><style>{_STYLE}</style>'
        f"<h1>Slots</h1><p>Version {found.version}; {len(found.moves)} slots are on their way.</p>{draw(found)}"
        f"<table><tr><th>group<th>slots<th>coming<th>nodes<th>leader<th></tr>{groups}</table>"
        f"<table><tr><th>node<th>address<th>state</tr>{nodes}</table></html>"
    )


async def serve(node: Node, listen: str) -> web.AppRunner:
    """Serve the page at `listen` (host:port); return the runner to clean up. Raises OSError if the port is taken."""
    metrics = Metrics(node.host, collectors=[Figures(node)])
    asking: asyncio.Future[Survey] | None = None

    async def show(_: web.Request) -> web.Response:
        nonlocal asking
        if asking is None or asking.done():  # requests at the same time share one survey
            asking = asyncio.ensure_future(survey(node.agent.map, node.host.options.tls))
        seen = await outlive(asking)
        return web.Response(text=render(node.agent.map, seen), content_type="text/html", headers=_HEADERS)

    async def show_map(_: web.Request) -> web.Response:
        return web.Response(body=node.agent.map.encode(), content_type="application/json")

    @web.middleware
    async def check(
        request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        try:
            access.check(request.headers, Role.READ)
        except AccessRefusedError as error:
            return web.Response(status=error.status, text=f"{error}\n")
        port.admit(request.protocol)
        return await handler(request)

    host, _, number = listen.rpartition(":")
    found = await asyncio.get_running_loop().getaddrinfo(
        host.strip("[]") or None, int(number), type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    places = {place: family for family, _, _, _, place in found}
    is_public = not all(is_loopback(str(place[0])) for place in places)
    access = Access(None, f"http://{listen}", is_public=is_public, option="--http")
    port = HttpPort(logger=logger, is_for_clients=True)
    app = web.Application(middlewares=[check])
    app.add_routes([web.get("/", show), web.get("/map", show_map), web.get("/metrics", metrics.serve)])
    runner = await port.setup(app)
    missing = []
    for place, family in places.items():
        try:
            port.listen(family, place)
        except OSError as error:
            missing.append(place)  # the name may resolve to IPv6 on a machine without it
            if error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL) or len(missing) == len(places):
                await runner.cleanup()
                raise OSError(error.errno, f"cannot listen at {listen}: {error.strerror}") from error
    return runner
