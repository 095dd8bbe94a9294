"""The shortest durable node: a `RawNode` with `SqliteStorage` and `Transport`, and without `Requests`.

    python -m examples.durable_node 1 --first-start

Run the same with 2 and 3, in three terminals. Each new leader proposes a greeting, which all nodes print. Kill them,
and restart them without the flag: they print the same greetings again.
"""

import asyncio
import sys
from contextlib import suppress

from pyraft import Config, Peer, ProposalDroppedError, RawNode
from pyraft.io import SqliteStorage, Transport
from raftpb import Entry, EntryType, decode_change

PEERS = {1: "127.0.0.1:7101", 2: "127.0.0.1:7102", 3: "127.0.0.1:7103"}


def apply(node: RawNode, entry: Entry) -> None:
    if entry.type is not EntryType.EntryNormal:
        node.apply_conf_change(decode_change(entry))
    elif entry.data:
        print(entry.index, entry.data, flush=True)


async def main(id: int) -> None:
    storage = SqliteStorage(f"node-{id}.db", create="--first-start" in sys.argv)
    node = RawNode(Config(id=id, storage=storage))
    if storage.last_index() == 0:
        node.bootstrap([Peer(member) for member in PEERS])
    async with Transport(node, group="demo", peers=PEERS) as transport:
        async for ready in transport.readies(tick_seconds=0.1):
            await transport.save_and_send(ready)
            for entry in ready.committed_entries:
                apply(node, entry)
            node.advance()
            if ready.soft_state and ready.soft_state.leader == id:
                with suppress(ProposalDroppedError):
                    node.propose(b"hello from %d" % id)


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
