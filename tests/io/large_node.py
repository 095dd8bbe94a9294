"""`large_node.py ID MIB PORT...`: a loop with a large state, which stores its snapshots in a thread, in pieces.

The leader proposes all the time. A line on standard input adds the last node. Each node prints its progress as JSON.
"""

import asyncio
import json
import sys
import time
from contextlib import suppress

from pyraft import Config, Peer, RaftError, RawNode, SnapshotOutOfDateError
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfChange, ConfChangeType, EntryType, decode_change

BLOCK = 1 << 20
NODE_ID, STATE_MIB, *PORTS = map(int, sys.argv[1:])
log = SqliteStorage(f"node-{NODE_ID}.db", create=True)
node = RawNode(Config(id=NODE_ID, storage=log))
if NODE_ID <= 3:
    node.bootstrap([Peer(1), Peer(2), Peer(3)])
net = Transport(node, group="large", peers={id: f"127.0.0.1:{port}" for id, port in enumerate(PORTS, 1)})
blocks = [bytes([number % 256]) * BLOCK for number in range(STATE_MIB if NODE_ID <= 3 else 0)]


def store(index, conf_state, frozen):
    with suppress(SnapshotOutOfDateError):
        log.keep_snapshot(index, conf_state, b"".join(frozen))


async def write_and_report():
    longest_pause = 0
    while True:
        before = time.monotonic()
        await asyncio.sleep(0.02)
        longest_pause = max(longest_pause, time.monotonic() - before)
        status = node.basic_status()
        if status.soft_state.leader == NODE_ID:
            with suppress(RaftError):
                node.propose(bytes(1000))
            net.wake()
        report = {
            "term": status.hard_state.term,
            "leader": status.soft_state.leader,
            "applied": status.applied,
            "snapshot": log.snapshot().metadata.index,
            "blocks": len(blocks),
            "longest_pause": round(longest_pause, 2),
        }
        print(json.dumps(report), flush=True)


def add_last_node():
    sys.stdin.readline()
    node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, len(PORTS)))
    net.wake()


async def main():
    conf_state, storing = None, None
    reporting = asyncio.create_task(write_and_report())
    asyncio.get_running_loop().add_reader(sys.stdin, add_last_node)
    async with net:
        async for ready in net.readies(tick_seconds=0.1):
            log.save(ready)
            net.send(ready.messages)
            if ready.snapshot is not None:
                data, conf_state = memoryview(ready.snapshot.data), ready.snapshot.metadata.conf_state
                blocks[:] = [data[start : start + BLOCK] for start in range(0, len(data), BLOCK)]
                blocks[:] = await asyncio.to_thread(lambda: [bytes(block) for block in blocks])
            for entry in ready.committed_entries:
                if entry.type is not EntryType.EntryNormal:
                    conf_state = node.apply_conf_change(decode_change(entry))
            node.advance()
            assert not reporting.done()
            if (storing is None or storing.done()) and log.needs_snapshot(node, every=200):
                if storing is not None:
                    storing.result()
                applied = node.basic_status().applied
                storing = asyncio.create_task(asyncio.to_thread(store, applied, conf_state, blocks.copy()))


asyncio.run(main())
