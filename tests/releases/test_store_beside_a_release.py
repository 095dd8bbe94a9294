"""raftexample's nodes of the newest release and of today keep equal states, whichever of them leads."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest
from mixed_cluster import SECONDS, Nodes
from released_code import NEWEST, TODAY, run

from examples.raftexample.client import Client, Once, SessionExpiredError
from examples.raftexample.cluster import Cluster

pytestmark = pytest.mark.long

LARGE = b"x" * 1_000_000
READ = {"do": [{"get": "large"}]}


def test_mixed_cluster_keeps_equal_digests_through_evictions_expiries_and_snapshots_in_both_directions(tmp_path):
    with Nodes(tmp_path, 3, ["--snapshot-count", "200"]) as nodes:
        asyncio.run(mix(nodes))
        assert nodes.errors() == []


async def mix(nodes):
    nodes.run(TODAY, 1)
    nodes.run(NEWEST, 2, 3)
    async with Client(nodes.urls) as client, Cluster(list(nodes.urls.values()), SECONDS) as store:

        async def lead(id):
            await nodes.until(f"node {id} to lead", lambda: client.transfer(id, id))

        async def are_equal():
            states = [await client.describe(id) for id in nodes.running()]
            assert not any(state["differing"] for state in states)
            return len({(state["applied"], state["digest"]) for state in states}) == 1

        async def hold_keys(ttl):
            for number in (3, 1, 2):
                await store.put(f"held/{ttl}/{number}", b"", lease=await store.grant(ttl))

        async def send_snapshot(leader, id, version):
            await nodes.end("stop", id)
            await lead(leader)
            await hold_keys(2)
            behind = (await client.describe(leader))["last_index"]

            async def is_compacted():
                await store.put("filler", b"")
                return min([(await client.status(one)).first_index for one in nodes.running()]) > behind

            await nodes.until("the logs to be compacted", is_compacted)
            nodes.run(version, id)
            await nodes.until(f"node {id} to catch up", are_equal)

        await nodes.wait_for_leader(client, SECONDS)
        await store.put("large", LARGE)
        await nodes.until("format 7", lambda: client.grant(1, 600))
        await hold_keys(600)

        await lead(1)
        sessions = []
        for _ in range(13):
            sessions.append(session := await store.ask(store.client.register))
            for number in range(8):
                await store.ask(partial(store.client.run, transaction=READ, once=Once(session, number)))

        async def is_refused(id):
            with suppress(SessionExpiredError):
                await client.run(id, READ, once=Once(sessions[0], 0))
                return False
            return True

        for id in nodes.running():
            await nodes.until(f"node {id} to refuse the first session", partial(is_refused, id))
        assert (await client.describe(1))["applied"] < 1024, "that index would evict sessions by itself"
        await nodes.until("equal states", are_equal)
        for session in sessions[:-1]:  # A high number drops the earlier replies, which would make snapshots slow.
            with suppress(SessionExpiredError):
                await store.ask(partial(store.client.delete, key="none", once=Once(session, 100)))

        await send_snapshot(1, 2, NEWEST)
        await send_snapshot(3, 1, TODAY)

        async def have_ended():
            return sorted((await store.items("held/"))[1]) == [b"held/600/%d" % number for number in (1, 2, 3)]

        await nodes.until("the brief leases to end", have_ended)
        await store.delete("large")
        for id in nodes.running():
            retry = partial(client.run, id, READ, once=Once(sessions[-1], 7))
            assert (await nodes.until(f"a retry at node {id}", retry))["results"][0]["value"] == LARGE.decode()
        await nodes.until("equal states", are_equal)


PLAYER = """
import sys
from pathlib import Path
from examples.raftexample.store import Store, leases, raise_format
from examples.raftexample.store.commands import branched, put_leased
from examples.raftexample.store.leases import STEP, Action, lease_command
from pyraft.host import Request

leases._ENDED_A_STEP = 6
store, file, first, last = Store(), Path(sys.argv[1]), *map(int, sys.argv[2:])
commands = [raise_format(7)]
for id in (number * 37 % 101 for number in range(1, 60)):
    commands += lease_command(Action.GRANT, id, 1 + id % 3), branched(put_leased(b"%d" % id, b"", id))
for step in range(30):
    commands += STEP, lease_command(Action.RENEW, 100 - step), lease_command(Action.REVOKE, 70 - step)
if first:
    store.install(file.read_bytes())
for data in commands[first:last]:
    reply = store.apply([Request(1, 1, data)])
    print(reply, store.digest(), [store.leases.seconds_left(id) for id in sorted(store.leases.by_id)])
file.write_bytes(store.capture()())
"""


def test_leases_that_steps_have_no_time_for_end_alike_when_the_versions_hand_snapshots_to_each_other(tmp_path):
    def play(version, first, last):
        return run(version, "-c", PLAYER, tmp_path / "snapshot", first, last)

    parts = [(TODAY, 0, 141), (NEWEST, 141, 153), (TODAY, 153, 999)]
    assert "".join(play(*part) for part in parts) == play(NEWEST, 0, 999)
