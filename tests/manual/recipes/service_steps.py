"""What the recipe tests do to the simulated nodes of a service."""

import asyncio

from pyraft.service import Service
from rafttest.service import start_cluster


async def only_node(state=None):
    return (await start_cluster(Service(state), size=1, replay=False))[1]


async def take_snapshot(node):
    await node.run(node.node.group.snapshot())


async def deploy(nodes, app):
    for node in nodes:
        await node.stop()
        await node.restart(app)
        await asyncio.sleep(3)
