"""Record three nodes that change their members and restart: `changing_members.py FOLDER`."""

import sys
from random import Random

from pyraft import Config, MemoryStorage, NullLogger, Peer
from raftpb import ConfChange, ConfChangeType, EntryType, decode_change
from rafttest.record import RecordingNode

logs = {id: MemoryStorage() for id in (1, 2, 3)}
nodes, network = {}, []


def start(id):
    config = Config(id=id, storage=logs[id], logger=NullLogger(), random=Random(id))
    nodes[id] = RecordingNode(config, sys.argv[1])


def turn():
    while network:
        message = network.pop(0)
        if message.to in nodes:
            nodes[message.to].step(message)
    for id, node in nodes.items():
        while node.has_ready():
            ready = node.ready()
            logs[id].append(ready.entries)
            if ready.hard_state is not None:
                logs[id].set_hard_state(ready.hard_state)
            network.extend(ready.messages)
            for entry in ready.committed_entries:
                if entry.type is not EntryType.EntryNormal:
                    node.apply_conf_change(decode_change(entry))
            node.advance()


def settle():
    turn()
    while network:
        turn()


for id in logs:
    start(id)
    nodes[id].bootstrap([Peer(one) for one in logs])
settle()
nodes[1].campaign()
settle()
nodes[1].propose_conf_change(ConfChange(type=ConfChangeType.ConfChangeAddLearnerNode, node_id=4))
settle()

nodes.pop(3).close()
nodes[1].propose_conf_change(ConfChange(type=ConfChangeType.ConfChangeRemoveNode, node_id=3))
turn()
turn()
assert logs[2].initial_state()[0].commit < logs[2].last_index(), "node 2 restarts before the removal is committed"
nodes[2].close()
start(2)
settle()
for node in nodes.values():
    members = node.applied_state()[1]
    assert (members.voters, members.learners) == ((1, 2), (4,))
    node.close()
