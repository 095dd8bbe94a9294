"""Writes under locks: `node ID FOLDER PEER CLIENTS [JOIN]` obeys its input line by line; `client ADDRESS` writes."""

import asyncio
import sys
from contextlib import suppress

from pyraft.service import BlockingNode, LockLostError, Service, Settings, connect
from pyraft.service.api import STATES


def write(caller):
    """Write as a holder, and then as a former one that does not know it yet. Print whose write has stayed."""
    with suppress(LockLostError), caller.lock("a", ttl=60) as lock:
        caller.kv.set("owner", "holder")
        caller.call(STATES["parts"].release, lock.name, lock.token)
        caller.kv.set("owner", "former")
    print(caller.kv.get("owner"), flush=True)


async def obey(node, word):
    group = node.group
    async with asyncio.timeout(100):
        while not group.leader or node.id not in (group.members.voters if word == "vote" else group.members.ids):
            await asyncio.sleep(0.02)
    await node.version()
    if word == "demote":
        await group.change(learners={2: ""})
    elif word == "upgrade":
        await node.upgrade()
    print(node.level, *sorted(group.members.voters), flush=True)


if sys.argv[1] == "client":
    with connect(addresses=sys.argv[2]) as client:
        write(client)
else:
    id, folder, peer, clients, *join = sys.argv[2:]
    settings = Settings(node=int(id), data_dir=folder, listen=peer, client_listen=clients, join=join, tick_seconds=0.05)
    with BlockingNode(Service(settings=settings)) as node:
        for word in map(str.strip, sys.stdin):
            write(node) if word == "write" else node.run(lambda inner, word=word: obey(inner, word))
