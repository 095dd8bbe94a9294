"""The excerpts in snapshots.md and ready.md work in a loop with a `SqliteStorage`."""

import json
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from unittest.mock import patch

import pytest
from code_blocks import code_of

from pyraft import Config, Peer, RawNode, Ready
from pyraft.io import SqliteStorage
from raftpb import EntryType, Snapshot, decode_change


def run_block(page, title, **given):
    exec(code_of(page, title), given)
    return given


def settle(node, storage):
    while node.has_ready():
        ready = node.ready()
        storage.save(ready)
        for entry in ready.committed_entries:
            if entry.type != EntryType.EntryNormal:
                node.apply_conf_change(decode_change(entry))
        node.advance()


@pytest.fixture
def storage(tmp_path):
    with SqliteStorage(tmp_path / "raft.db", create=True, log_per_snapshot=1) as storage:
        yield storage


@pytest.fixture
def node(storage):
    """A leader whose snapshot is due."""
    node = RawNode(Config(id=1, storage=storage))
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


class Member:
    """A node that replicates a dict with the first blocks of both pages."""

    def __init__(self, id, flags=("--first-start",)):
        code = code_of("docs/ready.md", "four_steps.py")
        self.names = {"json": json}
        with patch("sys.argv", ["four_steps.py", *flags]):
            exec(code.replace("node-1", f"node-{id}").replace("id=1", f"id={id}"), self.names)
        self.node, self.storage = self.names["node"], self.names["storage"]
        self.state = run_block("docs/snapshots.md", "Before the loop", **self.names)["state"]

    def restore(self, data):
        self.state = json.loads(data)

    def apply(self, data):
        self.state.update(json.loads(data))


def test_documented_loop_restores_a_snapshot_from_the_leader_and_at_a_restart(tmp_path, monkeypatch):
    def send(messages):
        for message in messages:
            if message.to in members:
                members[message.to].node.step(message)

    def handle_readies():
        while busy := [one for one in members.values() if one.node.has_ready()]:
            for one in busy:
                one.names["handle"](one.node.ready(), send, one)

    monkeypatch.chdir(tmp_path)
    members = {id: Member(id) for id in (1, 2)}
    leader = members[1]
    handle_readies()
    leader.node.campaign()
    handle_readies()
    leader.node.propose(b'{"a": 1}')
    handle_readies()
    run_block("docs/snapshots.md", "After advance", state=leader.state, **leader.names)

    members[3] = Member(3)
    leader.node.tick()
    handle_readies()
    for member in members.values():
        member.storage.close()
    assert [member.state for member in members.values()] == [{"a": 1}] * 3

    restarted = Member(3, flags=())
    restarted.storage.close()
    assert restarted.state == {"a": 1}


@pytest.mark.parametrize(("snapshot", "expected"), [(None, {"old": 1}), (Snapshot(b'{"new": 2}'), {"new": 2})])
def test_documented_code_replaces_the_whole_state_only_if_the_ready_has_a_snapshot(snapshot, expected):
    names = run_block("docs/snapshots.md", "After saving", json=json, ready=Ready(snapshot=snapshot), state={"old": 1})
    assert names["state"] == expected
