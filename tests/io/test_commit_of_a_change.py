"""A group shrinks to one node, which then loses what `SqliteStorage` has not synced."""

import shutil
from contextlib import ExitStack, suppress

import pytest

from pyraft import Config, Peer, RawNode, StepError
from pyraft.io import SqliteStorage
from pyraft.io.log_file import LogFile
from raftpb import ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2, EntryType, decode_change

REMOVE = ConfChangeType.ConfChangeRemoveNode


def run_ticks(nodes, count, **options):
    for _ in range(count):
        for node in nodes.values():
            node.tick()
        while node := next((node for node in nodes.values() if node.has_ready()), None):
            ready = node.ready()
            node.storage.save(ready, **options)
            for entry in ready.committed_entries:
                if entry.type is not EntryType.EntryNormal:
                    node.apply_conf_change(decode_change(entry))
            node.advance()
            for message in ready.messages:
                with suppress(StepError, KeyError):
                    nodes[message.to].step(message)


@pytest.fixture
def syncs(tmp_path, monkeypatch):
    """Copies of node 1's directory, one after each synced transaction."""
    copies = []
    commit = LogFile._commit

    def commit_and_copy(file, *arguments, sync, **options):
        commit(file, *arguments, sync=sync, **options)
        if sync and file._path.parent.name == "1":
            copies.append(shutil.copytree(file._path.parent, tmp_path / f"synced-{len(copies)}"))

    monkeypatch.setattr(LogFile, "_commit", commit_and_copy)
    return copies


@pytest.mark.parametrize("defer_commit", [False, True])
@pytest.mark.parametrize(
    ("size", "change"),
    [(2, ConfChange(REMOVE, 2)), (3, ConfChangeV2([ConfChangeSingle(REMOVE, 2), ConfChangeSingle(REMOVE, 3)]))],
    ids=["simple", "joint"],
)
def test_sole_voter_is_reelected_after_removing_its_peers_and_losing_unsynced_writes(
    tmp_path, syncs, size, change, defer_commit
):
    with ExitStack() as stack:

        def start(id, directory, create=False):
            storage = stack.enter_context(SqliteStorage(directory / "raft.db", create=create))
            return RawNode(Config(id=id, storage=storage))

        nodes = {id: start(id, tmp_path / str(id), create=True) for id in range(1, size + 1)}
        for node in nodes.values():
            node.bootstrap([Peer(id) for id in nodes])
        run_ticks(nodes, 1, defer_commit=defer_commit)
        nodes[1].campaign()
        run_ticks(nodes, 1, defer_commit=defer_commit)

        before = len(syncs)
        nodes[1].propose(b"write")
        run_ticks(nodes, 1, defer_commit=defer_commit)
        assert len(syncs) == before + 1, "the commit of a normal entry needs no sync"

        nodes[1].propose_conf_change(change)
        run_ticks(nodes, 3, defer_commit=defer_commit)

        survivor = start(1, syncs[-1])
        run_ticks({1: survivor}, 50)
        assert survivor.status().soft_state.leader == 1
