"""Tests shardkv nodes on real directories: replacing them, lost and full disks, and the status that they report."""

import asyncio
import contextlib
import importlib.util
import io
import logging
import re
import shlex
import shutil
import subprocess
import sys
from functools import partial

import pytest
from code_blocks import code_of
from deployment import simulate
from manual import DOCS, commands, fill, succeed
from test_shardkv_recovery import KEYS, SLOTS, Shards
from waiting import until

from examples.shardkv import ctl, states
from examples.shardkv.client import NoSpaceError, ShardClient
from examples.shardkv.levels import LEVEL
from examples.shardkv.node import Node
from examples.shardkv.processes import Processes
from examples.shardkv.routes import Routes
from examples.shardkv.states import StateOptions
from pyraft.host import GroupOptions
from pyraft.processes import free_ports

OTHER = "rocksdb" if importlib.util.find_spec("rocksdict") else "memory"
OPTIONS = GroupOptions(snapshot_entries=20, catch_up_entries=2, slow_follower_bytes=0)


class Store(Shards):
    """Every node is given only the addresses of the founders."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.kinds, self.places, self.opened, self.servers = {}, {}, {}, self.meta

    def address(self, id):
        return super().address(self.places.get(id, id))

    async def _open(self, node):
        founders = {id: self.address(id) for id in self.meta}
        others = [address for address in founders.values() if address != node.address]
        node.founders, node.join = (founders, []) if node.id in founders else ({}, others)
        options = self.options_of(node, client_address=self.server(node.id), balance_leaders=True)
        state = StateOptions(kind=self.kinds.get(node.id, "sqlite"), min_free_bytes=1)
        servers, open_host = list(map(self.server, self.servers)), partial(self.open_host, node)
        opened = await Node.open(options, servers, OPTIONS, open_host=open_host, slots=SLOTS, state=state)
        node.machines["states"] = opened.states
        self.opened[node.id] = opened

    async def say(self, *words, to=(1, 2, 3), code=0):
        output = io.StringIO()
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            async with asyncio.timeout(120):
                assert await ctl.run(["--servers", ",".join(map(self.server, to)), *words]) == code, output.getvalue()
        return output.getvalue()

    async def found_store(self, size, *groups):
        self.plan({"all": range(1, size + 1)})
        await self.start(1, 2, 3)
        await asyncio.sleep(4)
        await self.say("join", *groups)
        await self.say("wait")
        assert await self.count() == {1}

    async def until_status(self, pattern, to=(1, 2, 3)):
        text = ""

        async def matches():
            nonlocal text
            text = await self.say("status", to=to)
            return re.search(pattern, text)

        await until(matches, every=1, explain=lambda: text)
        return text


async def add(routes):
    client = ShardClient(routes)
    return {await client.add(key, 1) for key in KEYS}


@pytest.mark.long
@pytest.mark.posix
def test_manuals_commands_create_the_first_group_on_the_servers_in_the_environment(tmp_path):
    port = free_ports(6)[0]
    nodes = Processes(tmp_path, 3, port, port + 3)
    typed = code_of("examples/shardkv/README.md", "Create the first group")
    script = f"""
        shardkv() {{ {shlex.quote(sys.executable)} -m examples.shardkv "$@"; }}
        {typed.replace("a:8301,b:8301,c:8301", ",".join(nodes.servers.values()))}
        shardkv ctl put colour green
        shardkv ctl get colour
    """
    with nodes:
        nodes.start_all()
        printed = subprocess.check_output(["bash", "-ec", script], cwd=DOCS.parent, text=True, timeout=120)
    assert printed.splitlines()[-1] == "green"


@pytest.mark.long
def test_store_keeps_its_data_and_clients_when_all_initial_nodes_are_replaced(tmp_path):
    (replace,) = commands("examples/shardkv/README.md", "Replace node 1")

    async def scenario(cluster):
        cluster.kinds[5] = OTHER
        await cluster.found_store(7, "1,2,3", "2,3,1")
        async with Routes(list(map(cluster.server, (1, 2, 3)))) as idle:
            await idle.refresh()
            cluster.kill(1)
            for id in (1, 2, 3):
                await cluster.start(id + 3)
                words = fill(replace, {"1": str(id), "4": str(id + 3)})[2:]
                assert f"node {id} is in no group any more" in await cluster.say(*words)
            await asyncio.sleep(4)
            assert await cluster.count() == {2}, "founders that still run redirect a new client"
            assert not cluster.nodes[2].host.groups
            assert not [*(cluster.nodes[2].directory / "shards").iterdir()]
            assert "was replaced" in await cluster.say("members", "1", "2,4,5", code=1)
            cluster.kill(*cluster.nodes)
            await cluster.start(4, 5, 6)
            assert await add(idle) == {3}
        await cluster.start(1, 2)
        text = await cluster.until_status(rf"meta +[456] +{LEVEL} +4,5,6", to=(1,))
        assert re.findall(r"node (\d) at \S+ is up\n", text) == ["4", "5", "6"]
        await asyncio.sleep(2)
        assert not cluster.nodes[1].host.groups, "it was down, and has learned of it since"
        cluster.kill(1, 2)
        cluster.servers = (4,)
        await cluster.start(7)
        await cluster.until_status(r"node 7 at \S+ is up", to=(4,))
        await cluster.say("join", "7", to=(4,))
        await cluster.say("wait", to=(4,))  # a group of a node that no founder could let in has got its slots

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
def test_initial_node_with_a_wiped_disk_is_reported_down_and_can_be_replaced_at_the_same_address(tmp_path):
    async def scenario(cluster):
        cluster.places[4] = 1
        await cluster.found_store(5, "1,2,3")
        cluster.kill(1)
        assert "node 1 at 10.0.0.1:8301 is down: does not answer" in await cluster.say("status")
        shutil.rmtree(cluster.nodes[1].directory)
        await cluster.start(1)
        await cluster.until_status(r"node 1 at \S+ is down: .*another data directory", to=(2,))
        assert "node 1 is down" in await cluster.say("join", "1", to=(2,), code=1)
        cluster.kill(1)
        await cluster.start(4)
        assert "look at it again" in await cluster.say("replace", "1", "4", "--version", "1", code=1)
        await cluster.say("status", "--check", code=1)
        await cluster.say("replace", "1", "4")
        await cluster.say("replace", "1", "4")
        await cluster.say("status", "--check")
        await cluster.start(5)
        assert "replaced already, and not by node 5" in await cluster.say("replace", "1", "5", code=1)
        cluster.kill(2)
        assert await cluster.count() == {2}
        cluster.kill(4)
        text = await cluster.say("status", code=1)
        assert re.findall(r"node (\d) at \S+ is down", text) == ["2", "4"]
        assert "the meta group does not answer" in text

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
def test_leader_balance_and_each_replicas_state_backend_are_the_same_after_a_full_restart(tmp_path, caplog):
    async def scenario(cluster):
        cluster.kinds[3] = OTHER
        await cluster.found_store(3, "1,2,3", "1,2,3", "1,2,3")
        even = rf"\n +1 +\d +1 +{LEVEL} +sqlite.*\n +2 +\d +2 +{LEVEL} +sqlite.*\n +3 +\d +3 +{LEVEL} +"
        await cluster.until_status(even + OTHER)
        assert not [one for one in caplog.records if one.levelno >= logging.WARNING and "refus" in one.getMessage()]
        cluster.kill(1, 2, 3)
        cluster.kinds[1] = OTHER
        shutil.rmtree(cluster.nodes[2].directory / "shards")
        await cluster.start(1, 2, 3)
        assert await cluster.count() == {2}
        await cluster.until_status(even)

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
def test_a_full_disk_refuses_writes_and_loses_nothing(tmp_path, monkeypatch):
    async def scenario(cluster):
        await cluster.found_store(3, "1,2,3")
        async with Routes([cluster.server(1)]) as routes:
            client = ShardClient(routes)
            with monkeypatch.context() as patch:
                patch.setattr(states.shutil, "disk_usage", lambda _: type("Full", (), {"free": 0}))
                await cluster.until_status("is up; node 1 has less than 1 bytes free")
                await asyncio.sleep(1)
                with pytest.raises(NoSpaceError, match="has less than 1 bytes free at"):
                    await client.add(KEYS[0], 1)
                assert "no space" in await cluster.say("put", KEYS[0].decode(), "x", code=1)
                assert await client.delete(KEYS[1])
                assert await client.get(KEYS[0]) == b"1"
            await asyncio.sleep(1)
            assert await client.add(KEYS[0], 1) == 2

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
def test_leader_balancing_skips_a_node_whose_disk_is_full(tmp_path, monkeypatch):
    async def scenario(cluster):
        await cluster.found_store(3, "1,2,3", "1,2,3", "1,2,3")
        cluster.kill(3)
        assert await cluster.count() == {2}
        await asyncio.sleep(5)
        with monkeypatch.context() as patch:
            full = cluster.nodes[3].directory
            patch.setattr(
                states.shutil, "disk_usage", lambda path: type("Disk", (), {"free": not path.is_relative_to(full)})
            )
            await cluster.start(3)
            await asyncio.sleep(15)
            assert await cluster.count() == {3}
        await cluster.until_status(rf"\n +3 +\d +3 +{LEVEL} +sqlite")

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
def test_re_adding_a_node_that_a_forced_recovery_removed_stalls_and_logs_the_reason_once(tmp_path, caplog):
    async def scenario(cluster):
        await cluster.found_store(4, "1,2,3")
        await asyncio.sleep(1)
        cluster.kill(1, 2, 3)
        succeed(["pyraft", "recover", str(cluster.nodes[1].directory), "--group", "shard-1", "--yes"])
        await cluster.start(1, 2, 3, 4)
        await asyncio.sleep(5)
        with caplog.at_level(logging.INFO):
            await cluster.say("members", "1", "1,3,4")
            text = await cluster.say("wait", "--timeout", "10", code=1)
        assert re.search("node 3 was removed .* give it others with `shardkv ctl members`", text)
        assert caplog.text.count("node 3 was removed") == 1
        await cluster.say("members", "1", "1,4")
        await cluster.say("wait")
        assert await cluster.count() == {2}

    simulate(scenario, tmp_path, kind=Store)


@pytest.mark.long
def test_node_is_not_ready_while_the_state_of_a_shard_is_missing(tmp_path):
    async def scenario(cluster):
        await cluster.found_store(3, "1")
        assert (await cluster.count(), await cluster.count(), cluster.opened[1].why_not_ready()) == ({2}, {3}, "")
        await asyncio.sleep(2)
        cluster.kill(1)
        shutil.rmtree(cluster.nodes[1].directory / "shards")
        await cluster.start(1)
        await asyncio.sleep(5)
        assert "group 1 is not open" in cluster.opened[1].why_not_ready()
        await cluster.say("status", "--check", code=1)

    simulate(scenario, tmp_path, kind=Store)
