"""Programs on `pyraft.aio` and `pyraft.io`."""

import asyncio
import json
from random import Random

from programs_core import ADD_LEARNER, lead

from pyraft import Config, MemoryStorage, Peer, RawNode, Ready, SnapshotStatus, aio
from pyraft.io import Requests, SqliteStorage, Transport
from pyraft.io.requests.stored import TAG_BYTES, tagged
from raftpb import ConfChange, ConfState, Entry, EntryType, Message, MessageType, decode_change


def config_of(id, storage, **more):
    return Config(id=id, storage=storage, random=Random(id), **more)


async def settle(node, storage, apply_change=None):
    applied = []
    while True:
        try:
            ready = await asyncio.wait_for(node.ready(), 0.01)
        except TimeoutError:
            return applied
        storage.append(ready.entries)
        if ready.hard_state is not None:
            storage.set_hard_state(ready.hard_state)
        for entry in ready.committed_entries:
            if entry.type is EntryType.EntryNormal:
                applied.append(entry.data)
            else:
                (apply_change or node.apply_conf_change)(decode_change(entry))
        node.advance()


async def call_a_node(trial):
    storage = MemoryStorage()
    config = config_of(1, storage)
    node = trial.call(aio.start_node, config, [Peer(1)])
    await settle(node, storage)
    for _ in range(2):
        trial.call(node.tick, 10)
    await settle(node, storage)
    await trial.call(node.propose, b"data")
    await trial.call(node.read_index, b"context")
    await trial.call(node.propose_conf_change, ConfChange(ADD_LEARNER, 2))
    applied = await settle(node, storage, lambda change: trial.call(node.apply_conf_change, change))
    await trial.call(node.step, Message(MessageType.MsgHeartbeatResp, 1, 2, node.status().term))
    trial.call(node.step_nowait, Message(MessageType.MsgHeartbeatResp, 1, 2, node.status().term))
    trial.call(node.report_unreachable, 2)
    trial.call(node.report_snapshot, 2, SnapshotStatus.SnapshotFailure)
    trial.call(node.transfer_leader, 2)
    return applied, trial.call(aio.restart_node, config).status().last_index


async def write_asynchronously(trial):
    trial.call(aio.join_node, config_of(2, MemoryStorage()))
    storage = MemoryStorage()
    config = config_of(1, storage, async_storage_writes=True)
    raw = RawNode(config)
    raw.bootstrap([Peer(1)])
    node = trial.call(aio.Node, config, raw)
    write = next(one for one in (await node.ready()).messages if one.type is MessageType.MsgStorageAppend)
    storage.append(write.entries)
    trial.call(node.step_storage, write.responses[-1])
    return node.status().last_index


def keep_a_log(trial):
    with trial.call(SqliteStorage, "raft.db", create=True, log_per_snapshot=4) as storage:
        trial.call(storage.claim, 1, "g")
        node = RawNode(config_of(1, storage))
        node.bootstrap([Peer(1)])

        def handle_readys():
            while node.has_ready():
                ready = node.ready()
                trial.call(storage.save, ready, defer_commit=False)
                for entry in ready.committed_entries:
                    if entry.type is not EntryType.EntryNormal:
                        node.apply_conf_change(decode_change(entry))
                node.advance()

        handle_readys()
        node.campaign()
        handle_readys()
        is_due = trial.call(storage.needs_snapshot, node, 1)
        trial.call(storage.make_snapshot, node, b"first", 2)
        node.propose(b"data")
        handle_readys()
        trial.call(storage.begin_snapshot, node)
        trial.call(storage.keep_snapshot, 3, ConfState((1,)), b"second", 2)
        trial.call(storage.read_snapshots_with, None)
        return (
            *(is_due, storage.snapshot(), trial.call(storage.term, 3), trial.call(storage.entries, 2, 4, 1000)),
            trial.call(storage.has_begun_snapshot_after, 2),
            trial.call(storage.commits_membership_change, storage.initial_state()[0]),
        )


async def carry_messages(trial):
    peers = {1: "10.0.0.1:7001", 2: "10.0.0.1:7002"}
    storage = MemoryStorage()
    sender, receiver = RawNode(config_of(1, storage)), RawNode(config_of(2, MemoryStorage()))
    lead(sender, storage)
    async with (
        trial.call(Transport, sender, group="g", peers=peers, listen=peers[1], insecure=True) as transport,
        Transport(receiver, group="g", peers=peers, insecure=True) as other,
    ):
        trial.call(transport.remove_peer, 2)
        trial.call(transport.add_peer, 2, peers[2])
        trial.call(transport.send, [Message(MessageType.MsgHeartbeat, 2, 1, 5)])
        await trial.call(other.wait, 1.0)
        ready = await anext(trial.call(other.readies, 0.5))
        return isinstance(ready, Ready), receiver.basic_status().term


async def save_and_send(trial):
    with SqliteStorage(":memory:") as storage:
        node = RawNode(config_of(1, storage))
        node.bootstrap([Peer(1)])
        async with Transport(node, group="g", listen="127.0.0.1:7001") as transport:
            await trial.call(transport.save_and_send, node.ready(), in_thread=False, defer_commit=False)
        return storage.last_index()


async def await_requests(trial):
    peers = {1: "127.0.0.1:7001"}
    with SqliteStorage(":memory:") as storage:
        node = RawNode(config_of(1, storage))
        node.bootstrap(trial.call(Requests.initial_members, peers))
        async with Transport(node, group="g", listen=peers[1]) as transport:
            trial.call(transport.call_on_stop, list)
            requests = trial.call(Requests, transport, timeout=5.0, peers=peers)

            async def run():
                async for ready in transport.readies(0.1):
                    await transport.save_and_send(ready, in_thread=False)
                    for entry in ready.committed_entries:
                        trial.call(requests.apply, entry, list)
                    node.advance()
                    trial.call(requests.advanced, ready)

            async def ask():
                result = await trial.call(requests.write, "data", repeatable=False)
                await trial.call(requests.submit, "more", repeatable=False)
                await trial.call(requests.add_member, 2, "127.0.0.1:7002")
                await trial.call(requests.remove_member, 2)
                trial.call(requests.restore_members, requests.export_members())
                return result, requests.members

            tasks = [asyncio.create_task(run()), asyncio.create_task(ask())]
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            return min(done, key=tasks.index).result()


def recover(trial):
    commands = trial.call(Requests.commands, Entry(data=tagged(bytes(TAG_BYTES), b"[1]")), json.loads)
    with SqliteStorage(":memory:") as storage:
        trial.call(Requests.seed, storage, 1, "127.0.0.1:7001", lambda members: json.dumps(members).encode())
        return commands, storage.snapshot()


PROGRAMS = (call_a_node, write_asynchronously, keep_a_log, carry_messages, save_and_send, await_requests, recover)
