"""The recovery in examples/shardkv/README.md, with its commands, on the directories of real shardkv nodes."""

import asyncio
import contextlib
import io
import re
from functools import partial

import pytest
from deployment import Deployment, simulate
from manual import commands, fill, interrupt, refuse, succeed

from examples.shardkv import ctl
from examples.shardkv.client import ShardClient
from examples.shardkv.node import Node
from examples.shardkv.routes import Routes
from examples.shardkv.slots import slot_of
from examples.shardkv.upkeep import Upkeep

SLOTS = 4
KEYS = [key for key in (b"k%d" % number for number in range(6000)) if slot_of(key) < SLOTS][:12]
RECOVERY = ("examples/shardkv/README.md", "Recover the group", "Add new members")


class Shards(Deployment):
    """Nodes 1 to 3 carry the meta group."""

    meta = (1, 2, 3)

    def server(self, id):
        return self.address(id).replace(":9021", ":8301")

    async def _open(self, node):
        founders = {id: self.address(id) for id in self.meta}
        node.founders, node.join = (founders, []) if node.id in founders else ({}, list(founders.values()))
        options = self.options_of(node, client_address=self.server(node.id))
        opened = await Node.open(
            options, list(map(self.server, self.meta)), open_host=partial(self.open_host, node), slots=SLOTS
        )
        node.machines["states"] = opened.states

    async def ctl(self, *words):
        output = io.StringIO()
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            async with asyncio.timeout(120):
                code = await ctl.run(["--servers", ",".join(map(self.server, self.meta)), *words])
        assert code == 0, output.getvalue()

    async def count(self):
        """Add one to each key, and return the sums. The time is that of `ctl`: an election may come first."""
        async with Routes(list(map(self.server, self.meta)), seconds=30) as routes:
            await routes.refresh()
            client = ShardClient(routes)
            return {await client.add(key, 1) for key in KEYS}

    async def begin(self, size, *groups):
        self.plan({"all": range(1, size + 1)})
        await self.start(*self.nodes)
        await self.ctl("join", *groups)
        await self.ctl("wait")
        assert await self.count() == {1}


@pytest.mark.slow
@pytest.mark.parametrize("lagging", [4, pytest.param(5, marks=pytest.mark.long)])
def test_shard_group_that_lost_its_quorum_is_recovered_with_all_writes(lagging, tmp_path):
    show, recover, members, wait = commands(*RECOVERY)

    async def scenario(cluster):
        await cluster.begin(9, "1,4,5", "3,4,5,8,9")
        cluster.kill(lagging)
        assert await cluster.count() == {2}
        await asyncio.sleep(1)
        cluster.kill(3, 8, 9, 4, 5)
        places = {id: node.directory for id, node in cluster.nodes.items()}
        text = succeed(fill(show, {"shardkv-4": places[4], "shardkv-5": places[5]}))
        assert "group shard-1 (voters 1, 4, 5) has its quorum" in text
        (best,) = map(int, re.findall(r"group shard-2 .* has lost its quorum; node (\d) is furthest ahead", text))
        assert best != lagging
        refuse(["pyraft", "recover", str(places[best]), "--yes"], places[best], "have different voters")
        words = fill(recover, {"shardkv-4": places[best]})
        interrupt(words, places[best], cluster.random)
        succeed(words)
        await cluster.start(4, 5)
        assert await cluster.count() == {3}
        await cluster.ctl(*fill(members, {"4,6,7": f"{best},6,7"})[2:])
        await cluster.ctl(*fill(wait, {})[2:])
        await asyncio.sleep(2)
        assert list(cluster.nodes[lagging].host.groups) == ["shard-1"]
        cluster.kill(best)
        assert await cluster.count() == {4}

    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.long
def test_store_serves_and_changes_members_after_its_meta_group_is_recovered(tmp_path):
    _, recover, members, wait = commands(*RECOVERY)

    async def scenario(cluster):
        cluster.meta = (1, 2, 3, 4)
        await cluster.begin(6, "1,2,5")
        await asyncio.sleep(1)
        cluster.kill(*cluster.nodes)
        succeed(fill(recover, {"shardkv-4": cluster.nodes[1].directory, "shard-2": "meta"}))
        cluster.meta = (1,)
        await cluster.start(1, 2, 5, 6)
        assert await cluster.count() == {2}
        await cluster.ctl(*fill(members, {"2": "1", "4,6,7": "2,5,6"})[2:])
        await cluster.ctl(*fill(wait, {})[2:])
        assert await cluster.count() == {3}

    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.slow
def test_replace_waits_for_a_meta_group_that_has_raised_its_level_but_not_yet_recorded_its_members(
    tmp_path, monkeypatch
):
    async def begin_slowly(upkeep, group, begin=Upkeep._begin):
        await asyncio.sleep(3)
        await begin(upkeep, group)

    async def scenario(cluster):
        cluster.plan({"all": range(1, 5)})
        await cluster.start(*cluster.nodes)
        await cluster.ctl("replace", "2", "4")
        assert cluster.nodes[4].host.groups["meta"].members.voters == {1, 3, 4}

    monkeypatch.setattr(Upkeep, "_begin", begin_slowly)
    simulate(scenario, tmp_path, kind=Shards)
