"""Programs on `raftpb` and the core. Only these may differ between the builds; see `core_differences.txt`."""

from random import Random

import pyraft
import raftpb
from pyraft import (
    Config,
    Duties,
    MemoryStorage,
    Peer,
    RandomSource,
    RawNode,
    ReadyLoop,
    SnapshotStatus,
    WritableStorage,
)
from raftpb import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Snapshot,
    SnapshotMetadata,
    pb,
)

ADD_LEARNER = ConfChangeType.ConfChangeAddLearnerNode


def settle(node, storage, apply_change=None):
    """Handle the Readys of a node that is alone; return the data that it has applied."""
    applied = []
    while node.has_ready():
        ready = node.ready()
        storage.append(ready.entries)
        if ready.hard_state is not None:
            storage.set_hard_state(ready.hard_state)
        for entry in ready.committed_entries:
            if entry.type is EntryType.EntryNormal:
                applied.append(entry.data)
            else:
                (apply_change or node.apply_conf_change)(raftpb.decode_change(entry))
        node.advance()
    return applied


def lead(node, storage):
    node.bootstrap([Peer(1)])
    settle(node, storage)
    node.campaign()
    settle(node, storage)


def make_values(trial):
    step = trial.call(ConfChangeSingle, ADD_LEARNER, 2)
    conf_state = trial.call(ConfState, (1,), (2,), (3,), (4,), False)
    metadata = trial.call(SnapshotMetadata, conf_state, 5, 2)
    snapshot = trial.call(Snapshot, b"state", metadata)
    entry = trial.call(Entry, EntryType.EntryNormal, 2, 6, b"data")
    answer = Message(MessageType.MsgAppResp)
    message = trial.call(Message, MessageType.MsgApp, 2, 1, 2, 2, 5, [entry], 5, snapshot, False, 0, b"c", 0, [answer])
    values = {
        "conf_change": trial.call(ConfChange, ADD_LEARNER, 2, b"context", 7),
        "conf_change_v2": trial.call(ConfChangeV2, (step,), ConfChangeTransition.ConfChangeTransitionAuto, b"context"),
        "conf_state": conf_state,
        "entry": entry,
        "hard_state": trial.call(HardState, 2, 1, 5),
        "message": message,
        "snapshot": snapshot,
        "snapshot_metadata": metadata,
    }
    results = [trial.call(conf_state.equivalent, ConfState((1,)))]
    for name, value in values.items():
        data = trial.call(getattr(raftpb, f"encode_{name}"), value)
        results.append(trial.call(getattr(raftpb, f"decode_{name}"), data))
    results.append(trial.call(pb.from_pb, trial.call(pb.to_pb, entry)))
    results.append(trial.call(raftpb.message.varint_size, 300))
    change = Entry(EntryType.EntryConfChangeV2, 1, 1, raftpb.encode_conf_change_v2(values["conf_change_v2"]))
    results.append(trial.call(raftpb.decode_change, change))
    results.append(trial.call(raftpb.parse_changes, trial.call(raftpb.format_changes, [step])))
    return results


def use_a_memory_storage(trial):
    storage = MemoryStorage()
    trial.call(storage.apply_snapshot, Snapshot(b"", SnapshotMetadata(ConfState((1,)), 1, 1)))
    trial.call(storage.append, [Entry(term=1, index=index) for index in (2, 3, 4)])
    trial.call(storage.set_hard_state, HardState(1, 1, 4))
    trial.call(storage.create_snapshot, 3, ConfState((1,)), b"state")
    trial.call(storage.compact, 2)
    return [
        trial.call(storage.entries, 3, 5, 1000),
        trial.call(storage.entries_or_none, 3, 5, 1000),
        trial.call(storage.term, 3),
        trial.call(storage.term_or_unknown, 3),
        storage.initial_state(),
        storage.snapshot(),
    ]


def configure_a_node(trial):
    results = []
    for make_config in (Config, Config.reference_defaults):
        storage = MemoryStorage()
        node = RawNode(trial.call(make_config, id=1, storage=storage, random=Random(1)))
        lead(node, storage)
        node.propose(b"data")
        results.append(settle(node, storage))
    return results


def call_a_node(trial):
    storage = MemoryStorage()
    config = Config(id=1, storage=storage, random=Random(1))
    node = trial.call(RawNode, config, None)
    trial.call(node.bootstrap, [trial.call(Peer, 1, b"context")])
    settle(node, storage)
    trial.call(node.tick, 20)
    node.campaign()
    settle(node, storage)
    trial.call(node.propose, b"data")
    trial.call(node.read_index, b"context")
    trial.call(node.propose_conf_change, ConfChange(ADD_LEARNER, 2))
    applied = settle(node, storage, lambda change: trial.call(node.apply_conf_change, change))
    trial.call(node.step, Message(MessageType.MsgHeartbeatResp, 1, 2, node.basic_status().term))
    trial.call(node.report_unreachable, 2)
    trial.call(node.report_snapshot, 2, SnapshotStatus.SnapshotFailure)
    trial.call(node.transfer_leader, 2)
    settle(node, storage)
    copy = trial.call(RawNode.from_state, config, node.export_state())
    return applied, copy.basic_status().last_index, trial.call(copy.status().config.is_voter, 1)


def write_asynchronously(trial):
    storage = MemoryStorage()
    node = RawNode(Config(id=1, storage=storage, async_storage_writes=True, random=Random(1)))
    node.bootstrap([Peer(1)])
    write = next(one for one in node.ready().messages if one.type is MessageType.MsgStorageAppend)
    storage.append(write.entries)
    trial.call(node.step_storage, write.responses[-1])
    return node.basic_status().last_index


class Words(Duties):
    def __init__(self, trial, nodes):
        self.words = []
        self._trial = trial
        self._nodes = nodes

    def persist(self, write):
        write.finish()
        return self._trial.supply("Duties.persist()", None)

    def channel(self, to):
        return self._trial.supply("Duties.channel()", lambda messages: self._deliver(to, messages))

    def _deliver(self, to, messages):
        if to in self._nodes:
            self._trial.call(self._nodes[to].receive, messages)

    def send_snapshot(self, message):
        self._deliver(message.to, [message])
        return self._trial.supply("Duties.send_snapshot()", True)

    def restore(self, snapshot):
        self.words = bytes(snapshot.data).split()
        return self._trial.supply("Duties.restore()", None)

    def apply(self, entries):
        self.words += [entry.data for entry in entries if entry.data]
        return self._trial.supply("Duties.apply()", None)

    def allows_change(self, entry):
        return self._trial.supply("Duties.allows_change()", True)

    def apply_change(self, entry, conf_state, error):
        return self._trial.supply("Duties.apply_change()", None)

    def change_role(self, soft_state):
        return self._trial.supply("Duties.change_role()", None)

    def answer_reads(self, reads):
        return self._trial.supply("Duties.answer_reads()", None)


def run_a_ready_loop(trial):
    """Node 2 joins by a snapshot. The storages and the random numbers are the user's own."""
    loop = ReadyLoop()
    nodes, duties = {}, {}
    for id in (1, 2):
        storage = trial.stand_in(WritableStorage, MemoryStorage())
        node = RawNode(Config(id=id, storage=storage, random=trial.stand_in(RandomSource, Random(id))))
        if id == 1:
            node.bootstrap([Peer(1)])
        duties[id] = Words(trial, nodes)
        nodes[id] = trial.call(loop.add, node, storage, duties[id])
    leader = nodes[1]
    loop.run()
    leader.node.campaign()
    loop.run()
    leader.node.propose(b"one")
    leader.node.read_index(b"context")
    joiner = nodes.pop(2)
    leader.node.propose_conf_change(ConfChange(ADD_LEARNER, 2))
    trial.call(loop.run, 1000)
    trial.call(leader.make_snapshot, b"one", 0)
    nodes[2] = joiner
    trial.call(loop.tick, 2)
    trial.call(leader.tick, 1)
    loop.run(1000)
    leader.node.propose(b"two")
    loop.run(1000)
    trial.call(leader.serve, 1)
    trial.call(loop.remove, joiner)
    return duties[1].words, duties[2].words


def apply_in_steps(trial):
    applied = []

    class OneAtATime(Duties):
        def apply(self, entries):
            applied.append(entries[0].data)
            trial.call(driven.stop_applying_at, entries[0].index)

    storage = MemoryStorage()
    node = RawNode(Config(id=1, storage=storage, async_storage_writes=True, random=Random(1)))
    node.bootstrap([Peer(1)])
    loop = ReadyLoop()
    driven = loop.add(node, storage, OneAtATime())
    loop.run(100)
    node.campaign()
    loop.run(100)
    node.propose(b"data")
    loop.run(100)
    return applied


def make_results(trial):
    """Tests of applications make these by hand."""
    state = trial.call(pyraft.ReadState, 1, b"context")
    aborted = trial.call(pyraft.AbortedRead, b"context", next(iter(pyraft.ReadDropReason)))
    refused = trial.call(pyraft.RefusedConfChange, 1, "reason")
    soft_state = trial.call(pyraft.SoftState, 1, pyraft.Role.StateLeader)
    entries, messages = [Entry()], [Message(MessageType.MsgApp)]
    parts = (soft_state, HardState(), entries, Snapshot(), entries, messages, True, (state,), (aborted,), (refused,))
    return trial.call(pyraft.Ready, *parts)


PROGRAMS = (
    make_values,
    use_a_memory_storage,
    configure_a_node,
    call_a_node,
    write_asynchronously,
    run_a_ready_loop,
    apply_in_steps,
    make_results,
)
