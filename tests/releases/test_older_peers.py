"""A node refuses the messages of a release before the newest, and says how to go on."""

import asyncio
from functools import partial

import pytest
from mixed_cluster import Nodes
from released_code import TODAY, V0_18

from examples.raftexample.client import Client, RefusedError, UnknownOutcomeError

pytestmark = pytest.mark.long

REFUSAL = (
    "node {} runs a release of pyraft before 0.19, which node 3 cannot work with: run 0.19 on all nodes first, or stop "
    "all nodes and start them with the new release"
)


def test_node_beside_0_18_says_why_it_does_not_serve_and_a_restart_of_all_keeps_every_key(tmp_path):
    written = {}

    async def write(client, name):
        for id in (1, 2):
            for number in range(10):
                key = b"%s-%d-%d" % (name, id, number)
                await nodes.until("a write", partial(client.put, id, key, key[::-1]))
                written[key] = key[::-1]

    def refusals():
        log = nodes.nodes[3].log.read_text()
        return [log.count(REFUSAL.format(id)) for id in (1, 2)]

    async def scenario():
        nodes.run(V0_18, 1, 2, 3)
        async with Client(nodes.urls) as client:
            await nodes.wait_for_leader(client)  # The writes do not need node 3, which may still be starting.
            await write(client, b"before")
            await nodes.end("stop", 3)
            nodes.run(TODAY, 3)
            await nodes.until("the refusal", lambda: any(refusals()))
            await write(client, b"between")  # the old majority serves on
            with pytest.raises((RefusedError, UnknownOutcomeError)):
                await client.get(3, b"between-1-0")
            assert max(refusals()) == 1

            await nodes.end("stop", 1, 2, 3)
            nodes.run(TODAY, 1, 2, 3)
            for id in (1, 2, 3):
                assert (await nodes.until("all keys", partial(client.export, id)))[1] == written

    with Nodes(tmp_path, 3, ["--tick-ms", "50"]) as nodes:
        asyncio.run(scenario())
        assert [line for line in nodes.errors() if "before 0.19" not in line] == []
