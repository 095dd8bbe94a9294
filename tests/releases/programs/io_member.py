"""A member of a group on `pyraft.io`: `io_member.py ID FOLDER first-start|restart ADDRESS...`.

Each line of standard input is a request: `lead`, `compact`, or a key to write. When it is done, the member checks its
values, and prints as JSON its keys and how many snapshots it has received. It ends if a request takes a minute.
"""

import asyncio
import json
import sys
from contextlib import suppress
from itertools import count
from random import Random

from pyraft import Config, Peer, ProposalDroppedError, RawNode
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfState, EntryType, decode_change

ME, PEERS = int(sys.argv[1]), dict(enumerate(sys.argv[4:], 1))
log = SqliteStorage(f"{sys.argv[2]}/{ME}.db", create=sys.argv[3] == "first-start")
node = RawNode(Config(id=ME, storage=log))
net = Transport(node, group="mixed", peers=PEERS)
state = json.loads(log.snapshot().data or "{}")
snapshots = []


def value_of(key):
    """An entry is longer than a piece of the transport, and a snapshot of four needs a file."""
    return Random(key).randbytes(40_000).hex()


async def loop():
    async for ready in net.readies(tick_seconds=0.05):
        log.save(ready)
        net.send(ready.messages)
        if ready.snapshot is not None:
            state.update(json.loads(ready.snapshot.data))
            snapshots.append(ready.snapshot.metadata.index)
        for entry in ready.committed_entries:
            if entry.type is not EntryType.EntryNormal:
                node.apply_conf_change(decode_change(entry))
            elif entry.data:
                state.update(json.loads(entry.data))
        node.advance()


def leader():
    return node.basic_status().soft_state.leader


async def repeat(action, is_done):
    """Raft may drop a request, so it is made again every half second."""
    async with asyncio.timeout(60):
        for step in count():
            if is_done():
                return
            if step % 50 == 0:
                with suppress(ProposalDroppedError):
                    action()
                net.wake()
            await asyncio.sleep(0.01)


async def serve(request):
    if request == "lead":
        await repeat(lambda: node.transfer_leader(ME), lambda: leader() == ME)
    elif request == "compact":
        log.keep_snapshot(node.basic_status().applied, ConfState(tuple(PEERS)), json.dumps(state).encode())
    else:
        data = json.dumps({request: value_of(request)}).encode()
        await repeat(lambda: node.propose(data), lambda: request in state)
    assert all(value == value_of(key) for key, value in state.items())
    print(json.dumps({"keys": list(state), "snapshots": len(snapshots)}), flush=True)


async def main():
    if log.last_index() == 0:
        node.bootstrap([Peer(id) for id in PEERS])
    requests = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(requests), sys.stdin)
    async with net, asyncio.TaskGroup() as tasks:
        running = tasks.create_task(loop())
        async for line in requests:
            await serve(line.decode().strip())
        running.cancel()


asyncio.run(main())
