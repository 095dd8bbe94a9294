"""A shardkv node's web page with the slot map, and its metrics."""

from __future__ import annotations

from pathlib import Path

import pytest
from aiohttp import ClientSession
from test_store_on_hosts import KEYS, rest, run, store

from examples.shardkv import page
from examples.shardkv.client import ShardClient
from examples.shardkv.meta.cluster_map import ClusterMap, Move, ShardGroup
from pyraft.processes import free_ports


def test_slot_is_drawn_in_its_owners_colour_with_a_dot_for_its_destination() -> None:
    found = ClusterMap(
        version=7,
        nodes={1: "<host>:1"},
        groups={1: ShardGroup((1,)), 2: ShardGroup((1,), is_leaving=True)},
        owners=(1, 2, 0),
        moves={1: Move(5, 1)},
    )
    text = page.render(found)
    assert text.count(f'height="13" fill="{page.colour(1)}"') == 1
    assert f'r="4" fill="{page.colour(1)}"' in text
    assert "slot 1: group 2, on its way to group 1" in text
    assert "slot 2: no group yet" in text
    assert "1 slots are on their way" in text
    assert "&lt;host&gt;" in text


@pytest.mark.long
def test_node_serves_the_slot_map_page_and_metrics_over_http(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1) as (nodes, routes):
            await routes.change("join 1 1")
            await rest(routes)
            await ShardClient(routes).put(KEYS[0], b"x")
            address = f"127.0.0.1:{free_ports(1)[0]}"
            runner = await page.serve(nodes[1], address)
            async with ClientSession(f"http://{address}") as http:
                while ClusterMap.decode(await (await http.get("/map")).read()) != routes.map:
                    pass  # the node looks at the map once in a while
                text = await (await http.get("/")).text()
                assert "slot 47: group" in text
                assert f"<td>{nodes[1].server.address}</td><td>up</td>" in text
                assert text.count("<td>1</td><td>1</td>") == 3, "node 1 is the member and the leader of each group"
                figures = await (await http.get("/metrics")).text()
                assert 'shardkv_slots{group="1"} 24.0' in figures
                assert 'shardkv_is_leader{group="2"} 1.0' in figures
                assert "pyraft_" in figures
                assert "shardkv_moves_total 48.0" in figures
            await runner.cleanup()

    run(scenario())
