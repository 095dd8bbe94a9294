"""The excerpts in snapshots.md and ready.md work in a loop with a `SqliteStorage`."""

import json
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from code_blocks import code_of

from pyraft import NO_LIMIT, Config, Peer, RawNode
from pyraft.io import SqliteStorage
from raftpb import ConfChange, ConfChangeType, EntryType, decode_change


def run_block(page, title, **given):
    exec(code_of(page, title), given)
    return given


def settle(node, storage, before_save=lambda ready: None):
    while node.has_ready():
        ready = node.ready()
        before_save(ready)
        storage.save(ready)
        for entry in ready.committed_entries:
            if entry.type != EntryType.EntryNormal:
                node.apply_conf_change(decode_change(entry))
        node.advance()


@pytest.fixture
def storage(tmp_path):
    with SqliteStorage(tmp_path / "raft.db", log_per_snapshot=1) as storage:
        yield storage


@pytest.fixture
def node(storage):
    """A leader whose snapshot is due, and which applies its entries in small pages."""
    node = RawNode(Config(id=1, storage=storage, max_committed_size_per_ready=4096))
    node.bootstrap([Peer(1)])
    settle(node, storage)
    node.campaign()
    settle(node, storage)
    for _ in range(10_000):
        node.propose(b"x")
    settle(node, storage)
    return node


def test_documented_snapshot_code_saves_the_application_state_only_when_a_snapshot_is_due(node, storage):
    run_block("docs/snapshots.md", "After advance", json=json, node=node, storage=storage, state={"a": 1})
    assert json.loads(storage.snapshot().data) == {"a": 1}
    node.propose(b"one entry is too few for another snapshot")
    settle(node, storage)
    run_block("docs/snapshots.md", "After advance", json=json, node=node, storage=storage, state={"a": 2})
    assert json.loads(storage.snapshot().data) == {"a": 1}


def test_snapshot_made_in_a_thread_excludes_later_writes(node, storage):
    names = run_block("docs/snapshots.md", "snapshotter.py")
    state, written = {"a": "1\n", "b": "2" * 300_000}, Event()
    expected = state.copy()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(written.wait, 10)
        snapshotter = names["Snapshotter"](storage, pool)
        snapshotter.after_advance(node, state)
        state["a"] = "later"
        snapshotter.after_advance(node, state)
        written.set()
    snapshotter.after_advance(node, state)
    assert names["restore"](storage.snapshot()) == expected


def test_documented_code_detects_a_committed_conf_change_beyond_a_readys_batch_of_committed_entries(node, storage):
    names = run_block("docs/ready.md", "commits_change.py", NO_LIMIT=NO_LIMIT, EntryType=EntryType)
    pages = []

    def before_save(ready):
        if names["commits_change"](storage, ready):
            pages.append([entry.type for entry in ready.committed_entries])

    node.propose(b"committed alone")
    settle(node, storage, before_save)
    node.propose(bytes(5000))
    node.propose_conf_change(ConfChange(type=ConfChangeType.ConfChangeAddLearnerNode, node_id=2))
    settle(node, storage, before_save)
    assert pages == [[EntryType.EntryNormal]]
