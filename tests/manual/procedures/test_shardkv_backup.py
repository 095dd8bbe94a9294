"""The backup in examples/shardkv/README.md: on nodes in virtual time, and with its commands on real processes."""

import asyncio
import os
import shutil
import sys
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest
from deployment import simulate
from manual import DOCS, commands, fill
from test_shardkv_recovery import KEYS, SLOTS, Shards

from examples.shardkv.__main__ import main
from examples.shardkv.backup import save
from examples.shardkv.backup_restore import restore
from examples.shardkv.client import ShardClient
from examples.shardkv.processes import Processes, found_groups
from examples.shardkv.routes import Routes
from examples.shardkv.shard.commands import Kind, Operation
from examples.shardkv.shard.questions import Question
from examples.shardkv.slots import slot_of
from pyraft.host import NotServedError
from pyraft.processes import free_ports

LARGE = [key for key in (b"large%d" % number for number in range(9000)) if slot_of(key) == slot_of(KEYS[0])][:3]


class Watched(Routes):
    """Does something before it asks for a page of the slot of KEYS[0]."""

    def __init__(self, cluster, before_page):
        super().__init__([cluster.server(1)])
        self.before_page, self.pages = before_page, count()

    async def ask(self, group, question):
        if question[0] == Question.PAGE and int.from_bytes(question[1:3]) == slot_of(KEYS[0]):
            await self.before_page(next(self.pages), group)
        return await super().ask(group, question)


async def begin_again(cluster, file, ids):
    """Destroy all nodes, and start founders with these ids from a backup."""
    cluster.kill(*cluster.nodes, keep=False)
    for node in cluster.nodes.values():
        shutil.rmtree(node.directory)
    cluster.nodes, cluster.meta = {}, ids
    cluster.plan({"all": ids})
    for node in cluster.nodes.values():
        new = restore(file, cluster.options_of(node), {id: cluster.server(id) for id in ids})
    await cluster.start(*ids)
    return new


async def once(client, key):
    """Return a write that may be sent again."""
    return Operation(Kind.ADD, key, b"1", int(await client.send(Operation(Kind.OPEN, key))), 1, 1)


@pytest.mark.slow
def test_keys_that_move_between_shards_during_a_backup_are_restored_exactly_once(tmp_path):
    file = tmp_path / "store.backup"

    async def scenario(cluster):
        await cluster.begin(3, "1,2,3", "1,2")
        async with Routes([cluster.server(1)], seconds=10) as routes:
            await routes.refresh()
            client, slot = ShardClient(routes), slot_of(KEYS[0])
            for key in LARGE:
                await client.put(key, bytes(150_000))
            early, during = await once(client, b"{%s}early" % KEYS[0]), await once(client, b"{%s}during" % KEYS[0])
            await client.send(early)

            async def before_page(number, group):
                if number in (0, 4):
                    await cluster.ctl("move", str(slot), str(3 - group))
                    await cluster.ctl("wait")
                if number == 5:  # its pair is read already, and its session is not
                    await client.send(during)

            async with Watched(cluster, before_page) as watched:
                await save(watched, file)
                assert next(watched.pages) == 6
            late = await once(client, KEYS[0])
            await cluster.ctl("join", "3")
            await routes.refresh()

            new = await begin_again(cluster, file, (1, 7))
            assert [group.nodes for group in new.groups.values()] == [(1, 7), (1, 7)]
            begun = await routes.refresh()
            assert begun.version > new.version
            assert replace(begun, version=new.version, origin="") == new
            assert [await client.get(key) for key in LARGE] == [bytes(150_000)] * 3
            assert (await client.send(early), await client.get(early.key)) == (b"1", b"1")
            assert await cluster.count() == {2}
            for forgotten in (during, late):
                with pytest.raises(NotServedError, match="SESSION_EXPIRED"):
                    await client.send(forgotten)
            await cluster.ctl("join", "7")
            await cluster.ctl("wait")
            assert await cluster.count() == {3}

    simulate(scenario, tmp_path, kind=Shards)


@pytest.mark.slow
def test_backup_taken_while_a_shard_group_is_removed_restores_balanced_with_no_pending_moves(tmp_path, capsys):
    file = tmp_path / "store.backup"

    async def scenario(cluster):
        await cluster.begin(4, "1,2,3", "4", "1")
        async with Routes([cluster.server(1)]) as routes:
            await routes.change("leave 3")
            assert (await routes.refresh()).moves
            await save(routes, file)
            before = file.read_bytes()
            cluster.kill(4)
            with pytest.raises(NotServedError, match=r"slot \d was not served for 5 s"):
                await save(routes, file, seconds=5)
        assert (file.read_bytes(), list(tmp_path.glob("*.part"))) == (before, [])
        new = await begin_again(cluster, file, (5, 6, 7))
        assert (Counter(new.owners), new.moves) == ({1: SLOTS / 2, 2: SLOTS / 2}, {})
        assert await cluster.count() == {2}

    simulate(scenario, tmp_path, kind=Shards)
    assert (main(["verify", str(file)]), f"{len(KEYS)} pairs" in capsys.readouterr().out) == (0, True)
    data, words = file.read_bytes(), ["restore", str(file), "--data-dir", str(tmp_path / "new")]
    for wrong in (["--id=4"], ["--id=1", "--servers=a:1,b:1"], ["--id=1", "--servers=a:1,b:1,c"]):
        assert main(words + wrong) == 1
    for damaged in (data[:-1], data[:30], data[:5], data + b"\0", data.replace(KEYS[0], KEYS[0].upper())):
        file.write_bytes(damaged)
        assert (main(["verify", str(file)]), main([*words, "--id=1"])) == (1, 1)
    assert not (tmp_path / "new").exists()


async def type_in(words):
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "examples.shardkv", *words[1:], cwd=DOCS.parent
    )
    assert await process.wait() == 0, words


@pytest.mark.long
@pytest.mark.extended
def test_backup_under_load_while_a_group_joins_restores_all_earlier_writes(tmp_path):
    backup, verify, restore_line = commands("examples/shardkv/README.md", "Back up and verify", "Restore node 1")
    # Set SHARDKV_TEST_STATE=rocksdb to run the nodes with another state backend than SQLite.
    file, options = tmp_path / "store.backup", ["--state", os.environ.get("SHARDKV_TEST_STATE", "sqlite")]
    port = free_ports(12)[0]
    old = Processes(tmp_path / "old", 3, port, port + 3, options=options)
    new = Processes(tmp_path / "new", 3, port + 6, port + 9, options=options)
    pairs = {b"key %d" % number: b"%d" % number * 50 for number in range(2000)}
    sent, acknowledged = Counter(), Counter()

    async def load(client, first):
        for number in count(first, 8):
            key = b"count %d" % (number % 200)
            sent[key] += 1
            with suppress(NotServedError):
                await client.add(key, 1)
                acknowledged[key] += 1

    async def back_up():
        async with Routes(list(old.servers.values())) as routes:
            old.start_all()
            await found_groups(routes, 3, 2)
            client = ShardClient(routes)
            await asyncio.gather(*(client.put(*pair) for pair in pairs.items()))
            writers = [asyncio.create_task(load(client, first)) for first in range(8)]
            while len(acknowledged) < 200:
                await asyncio.sleep(0.05)
            required = acknowledged.copy()
            await routes.change("join 1,2,3")
            await type_in(fill(backup, {"store.backup": file, "a:8301": old.servers[1]}))
            for writer in writers:
                writer.cancel()
            await asyncio.wait(writers)
        for id in old.founders:
            old.kill(id)
        old.delete_data()
        return required

    async def scenario():
        required = await back_up()
        await type_in(fill(verify, {"store.backup": file}))
        values = {
            "store.backup": file,
            "1=a:9301,2=b:9301,3=c:9301": ",".join(f"{id}=127.0.0.1:{port + 8 + id}" for id in new.founders),
            "a:8301,b:8301,c:8301": ",".join(new.servers.values()),
        }
        for id in new.founders:
            await type_in(fill(restore_line, values | {"1": id, "shardkv-1": new.directory / f"node-{id}"}))
        async with Routes(list(new.servers.values()), 60) as routes:
            new.start_all()
            assert sorted(Counter((await routes.refresh()).owners).values()) == [341, 341, 342]
            found = [pair async for pair in ShardClient(routes).pairs()]
        assert len(found) == len(pairs) + len(required)
        assert pairs.items() <= {*found}
        assert all(required[key] <= int(value) <= sent[key] for key, value in found if key not in pairs)

    with old, new:
        asyncio.run(asyncio.wait_for(scenario(), 240))
