"""A node on `pyraft.io`: `io_node.py ID ADDRESS_1 ADDRESS_2 [SECRET]`.

Node 1 begins alone with a large snapshot, and adds node 2, which then proposes an entry. Both print their state, and
run for a minute.
"""

import asyncio
import sys
from hashlib import sha256
from random import Random

from pyraft import Config, Peer, RawNode
from pyraft.host import Secret
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfChange, ConfChangeType, EntryType, decode_change

ME, PEERS = int(sys.argv[1]), {1: sys.argv[2], 2: sys.argv[3]}
log = SqliteStorage(":memory:")
node = RawNode(Config(id=ME, storage=log))
net = Transport(node, group="größe", peers=PEERS, tls=Secret(sys.argv[4]) if sys.argv[4:] else None)


async def loop():
    state, is_added = Random(1).randbytes(3 << 20) if ME == 1 else b"", ME == 2
    async for ready in net.readies(tick_seconds=0.05):
        log.save(ready)
        net.send(ready.messages)
        state = state if ready.snapshot is None else ready.snapshot.data
        for entry in ready.committed_entries:
            if entry.type is not EntryType.EntryNormal:
                node.apply_conf_change(decode_change(entry))
            elif entry.data:
                print(sha256(state).hexdigest(), entry.data.decode(), flush=True)
        node.advance()
        if ME == 1 and log.needs_snapshot(node):
            log.make_snapshot(node, state)
        if ready.snapshot is not None:
            node.propose(b"forwarded")
        if not is_added and node.basic_status().applied >= 2:  # it leads, and has applied its first entry
            node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 2))
            is_added = True


async def main():
    if ME == 1:
        node.bootstrap([Peer(1)])
    async with asyncio.timeout(60), net:
        await loop()


asyncio.run(main())
