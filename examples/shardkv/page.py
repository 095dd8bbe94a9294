"""Page: `serve --http HOST:PORT` shows the map of slots, and metrics for Prometheus.

    GET /           the map as a picture, which updates itself
    GET /map        the map as JSON
    GET /metrics    metrics of the map and of this node

It shows the map that this node has, which may be a little old. So it also answers when the meta group has no quorum.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from html import escape
from typing import Final

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from .meta.cluster_map import ClusterMap
from .node import Node
from .routes import group_name
from .slots import META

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
    """Return the colour of a group: neighbours differ."""
    return f"hsl({group * 137 % 360},55%,{60 + group % 3 * 7}%)" if group != META else "#eee"


def draw(found: ClusterMap) -> str:
    """Return the map as an SVG: a square for each slot in its owner's colour, with a dot in that of where it goes."""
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
    """Return the name of a group for people."""
    return f"group {group}" if group != META else "no group yet"


def render(found: ClusterMap) -> str:
    """Return the page."""
    counts = Counter(found.owners)
    coming = Counter(move.to for move in found.moves.values())
    rows = "".join(
        f'<tr><td><svg width="12" height="12"><rect width="12" height="12" fill="{colour(number)}"/></svg>'
        f" {number}</td>"
        f"<td>{counts[number]}</td><td>{coming[number]}</td><td>{', '.join(map(str, group.nodes))}</td>"
        f"<td>{'leaving' if group.is_leaving else ''}</td></tr>"
        for number, group in found.groups.items()
    )
    nodes = ", ".join(f"{id} at {escape(address)}" for id, address in sorted(found.nodes.items()))
    return (
        f'<!doctype html><html lang="en"><meta charset="utf-8"><title>shardkv</title><style>{_STYLE}</style>'
        f"<h1>Slots</h1><p>Version {found.version}; {len(found.moves)} slots are on their way.</p>{draw(found)}"
        f"<table><tr><th>group<th>slots<th>coming<th>nodes<th></tr>{rows}</table><p>Nodes: {nodes}</p></html>"
    )


class _Figures(Collector):
    """Figures of a node, read at each scrape."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def collect(self) -> Iterator[Metric]:
        """See Collector."""
        node, found = self._node, self._node.agent.map
        counts = Counter(found.owners)
        slots = GaugeMetricFamily("shardkv_slots", "Slots that a group owns.", labels=["group"])
        size = GaugeMetricFamily(
            "shardkv_bytes", "Bytes of the records of a group that is open here.", labels=["group"]
        )
        leads = GaugeMetricFamily("shardkv_is_leader", "1 if this node leads the group.", labels=["group"])
        for number in found.groups:
            slots.add_metric([str(number)], counts[number])
        for number, shard in node.agent.shards.items():
            size.add_metric([str(number)], shard.size())
            group = node.host.groups.get(group_name(number))
            leads.add_metric([str(number)], float(group is not None and group.leader == node.host.node))
        yield from (slots, size, leads)
        yield GaugeMetricFamily("shardkv_moving_slots", "Slots that are on their way.", value=len(found.moves))
        yield GaugeMetricFamily("shardkv_map_version", "The version of the map, as known here.", value=found.version)
        yield CounterMetricFamily("shardkv_moves", "Moves that ended here.", value=node.mover.done)


async def serve(node: Node, listen: str) -> web.AppRunner:
    """Serve the page at `listen` (host:port); return what is to be cleaned up. Raises OSError if the port is taken."""
    registry = CollectorRegistry()
    registry.register(_Figures(node))

    async def show(_: web.Request) -> web.Response:
        return web.Response(text=render(node.agent.map), content_type="text/html", headers=_HEADERS)

    async def show_map(_: web.Request) -> web.Response:
        return web.Response(body=node.agent.map.encode(), content_type="application/json")

    async def show_figures(_: web.Request) -> web.Response:
        return web.Response(body=generate_latest(registry), headers={"Content-Type": "text/plain; version=0.0.4"})

    app = web.Application()
    app.add_routes([web.get("/", show), web.get("/map", show_map), web.get("/metrics", show_figures)])
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    host, _, port = listen.rpartition(":")
    await web.TCPSite(runner, host, int(port)).start()
    return runner
