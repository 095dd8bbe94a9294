"""Pickle a leader's states, or load them, and print how the leader continues: `pickled_state.py save|load FOLDER`."""

import pickle
import sys
from pathlib import Path
from random import Random

from pyraft import Config, MemoryStorage, NullLogger, Peer, RawNode
from raftpb import ConfChange, ConfChangeType, EntryType, decode_change


def settle(node):
    """Handle all Readys, and return the data of the applied commands."""
    commands = []
    while node.has_ready():
        ready = node.ready()
        log.append(ready.entries)
        if ready.hard_state is not None:
            log.set_hard_state(ready.hard_state)
        for entry in ready.committed_entries:
            if entry.type is EntryType.EntryNormal:
                commands.append(entry.data)
            else:
                node.apply_conf_change(decode_change(entry))
        node.advance()
    return commands


def save_or_load(node, name):
    """Return the node that continues."""
    if action == "save":
        (folder / name).write_bytes(pickle.dumps(node.export_state()))
        return node
    state = pickle.loads((folder / name).read_bytes())
    assert repr(state).startswith("CoreState(")
    assert pickle.loads(pickle.dumps(state)) == state
    return RawNode.from_state(config, state)


action, folder = sys.argv[1], Path(sys.argv[2])
log = MemoryStorage()
config = Config(id=1, storage=log, logger=NullLogger(), random=Random(1))
node = RawNode(config)
node.bootstrap([Peer(1)])
settle(node)
node.campaign()
settle(node)

if action == "save":  # These two entries are only in the pickle, and not in the log.
    node.propose(b"before")
    node.propose_conf_change(ConfChange(type=ConfChangeType.ConfChangeAddLearnerNode, node_id=2))
node = save_or_load(node, "unwritten.pickle")
node.propose(b"after")
print(settle(node), node.applied_state()[1].learners)

# This change is in the log, but its commit is not. Only `uncommitted_changes` says that the commit needs a sync.
node.propose_conf_change(ConfChange(type=ConfChangeType.ConfChangeAddLearnerNode, node_id=3))
log.append(node.ready().entries)
node.advance()
ready = save_or_load(node, "written.pickle").ready()
print([decode_change(entry).node_id for entry in ready.committed_entries], ready.must_sync)
