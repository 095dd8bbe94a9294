"""A durable state machine that restarts as docs/ready.md says, wherever its process has died."""

import json
from itertools import count
from pathlib import Path

import pytest
from code_blocks import code_of

from pyraft import Config, ConfigError, MemoryStorage, RawNode
from raftpb import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Snapshot,
    SnapshotMetadata,
    decode_change,
    encode_conf_change,
)

PAGE = Path(__file__).parents[2] / "docs" / "ready.md"
SNAPSHOT = Snapshot(b'["old"]', SnapshotMetadata(ConfState([1, 2]), 5, 1))


def change(kind, id, index):
    return Entry(EntryType.EntryConfChange, 1, index, encode_conf_change(ConfChange(kind, id)))


class Machine:
    def __init__(self):
        self.keys, self.applied, self.conf_state = [], 0, None

    def restore(self, snapshot):
        self.keys = json.loads(snapshot.data)
        self.applied, self.conf_state = snapshot.metadata.index, snapshot.metadata.conf_state


def follow(node, log, machine):
    """Take a snapshot and two entries from the leader, and yield after each durable write."""
    entries = [change(ConfChangeType.ConfChangeAddNode, 3, 6), Entry(term=1, index=7, data=b"new")]
    node.step(Message(MessageType.MsgSnap, 2, 1, 1, snapshot=SNAPSHOT))
    node.step(Message(MessageType.MsgApp, 2, 1, 1, 1, 5, entries, 7))
    while node.has_ready():
        ready = node.ready()
        if ready.snapshot is not None:
            log.apply_snapshot(ready.snapshot)
        log.append(ready.entries)
        if ready.hard_state is not None:
            log.set_hard_state(ready.hard_state)
        yield
        if ready.snapshot is not None:
            machine.restore(ready.snapshot)
            yield
        for entry in ready.committed_entries:
            if entry.type is EntryType.EntryNormal:
                machine.keys.append(entry.data.decode())
            else:
                machine.conf_state = node.apply_conf_change(decode_change(entry))
            machine.applied = entry.index
            yield
        node.advance()


def test_the_documented_restart_restores_data_and_voters_after_a_crash_at_any_write():
    names = {"RawNode": RawNode, "Config": Config}
    exec(code_of(PAGE, "restart.py"), names)
    for writes in count():
        log, machine = MemoryStorage(), Machine()
        first_life = follow(names["restart"](2, log, machine), log, machine)
        done = len(list(zip(range(writes), first_life, strict=False)))
        node = names["restart"](2, log, machine)
        list(follow(node, log, machine))
        assert (machine.keys, node.status().config.voters) == (["old", "new"], (1, 2, 3))
        if done < writes:
            break
    assert writes > 4


def start(conf_state, *entries):
    log = MemoryStorage()
    log.apply_snapshot(SNAPSHOT)
    log.append(list(entries))
    log.set_hard_state(HardState(1, 0, log.last_index()))
    return RawNode(Config(id=2, storage=log, conf_state=conf_state))


@pytest.mark.parametrize(
    ("conf_state", "entries"),
    [
        (ConfState(), []),
        (ConfState(), [change(ConfChangeType.ConfChangeAddNode, 3, 6)]),
        (ConfState([1]), []),
        (ConfState([2]), []),
        (ConfState([1]), [change(ConfChangeType.ConfChangeRemoveNode, 2, 6)]),
    ],
)
def test_restart_with_a_conf_state_other_than_that_of_the_snapshot_raises_config_error(conf_state, entries):
    with pytest.raises(ConfigError, match="restore that snapshot"):
        start(conf_state, *entries)


@pytest.mark.parametrize("conf_state", [None, ConfState([2, 1])])
def test_applied_defaults_to_the_snapshot_index(conf_state, caplog):
    assert start(conf_state).status().applied == 5
    assert not caplog.text
