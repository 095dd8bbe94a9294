"""Which writes a SqliteStorage syncs, writes at once, or defers."""

import shutil
from contextlib import suppress
from types import SimpleNamespace

import pytest
from test_commit_of_a_change import REMOVE, run_ticks, syncs  # noqa: F401
from test_sqlite_storage import entries

from pyraft import Config, Peer, RawNode, Ready, StepError
from pyraft.io import SqliteStorage
from raftpb import ConfChange, EntryType, HardState, MessageType, decode_change


def run_with_asynchronous_writes(nodes, defer_commit):
    """Sync a MsgStorageAppend only if it has responses, like examples/threads/async_writes.py."""

    def deliver(message):
        with suppress(StepError):
            nodes[message.to].step(message)

    while node := next((node for node in nodes.values() if node.has_ready()), None):
        ready = node.ready()
        for m in ready.messages:
            if m.type is MessageType.MsgStorageAppend:
                write = Ready(hard_state=ready.hard_state, entries=m.entries, must_sync=bool(m.responses))
                node.storage.save(write, defer_commit=defer_commit)
            elif m.type is MessageType.MsgStorageApply:
                for entry in m.entries:
                    if entry.type is not EntryType.EntryNormal:
                        node.apply_conf_change(decode_change(entry))
            else:
                deliver(m)
            for response in m.responses:
                (node.step_storage if nodes[response.to] is node else deliver)(response)


@pytest.mark.parametrize("defer_commit", [False, True])
def test_asynchronous_write_without_must_sync_is_synced_if_it_commits_a_membership_change(
    tmp_path, request, defer_commit
):
    synced = request.getfixturevalue("syncs")
    with SqliteStorage(tmp_path / "1" / "log", create=True) as first, SqliteStorage(":memory:") as second:
        logs = {1: first, 2: second}
        nodes = {id: RawNode(Config(id=id, storage=log, async_storage_writes=True)) for id, log in logs.items()}
        for node in nodes.values():
            node.bootstrap([Peer(1), Peer(2)])
        run_with_asynchronous_writes(nodes, defer_commit)
        nodes[1].campaign()
        run_with_asynchronous_writes(nodes, defer_commit)
        nodes[1].propose_conf_change(ConfChange(REMOVE, 2))
        run_with_asynchronous_writes(nodes, defer_commit)

        with SqliteStorage(synced[-1] / "log") as after_power_failure:
            assert after_power_failure.initial_state()[0].commit == first.last_index()
            survivor = RawNode(Config(id=1, storage=after_power_failure))
            run_ticks({1: survivor}, 50)
            assert survivor.status().soft_state.leader == 1


def after_kill(path):
    """Return the commit index and the last index that a restart would find."""
    with SqliteStorage(shutil.copytree(path.parent, path.parent.with_name("copy")) / path.name) as log:
        return log.initial_state()[0].commit, log.last_index()


@pytest.mark.parametrize(
    ("write", "found"),
    [
        pytest.param(Ready(), (0, 1), id="empty"),
        pytest.param(Ready(entries=entries(2, 2), must_sync=False), (1, 2), id="entries"),
        pytest.param(SimpleNamespace(snapshot=None, entries=[], hard_state=HardState(2, 1, 1)), (1, 1), id="no flag"),
    ],
)
def test_deferred_commit_index_is_written_only_with_a_write_that_needs_the_disk(tmp_path, write, found):
    path = tmp_path / "node" / "log"
    with SqliteStorage(path, create=True) as log:
        log.save(Ready(hard_state=HardState(1, 1, 0), entries=entries(1, 1)))
        log.save(Ready(hard_state=HardState(1, 1, 1)), defer_commit=True)
        log.save(Ready())
        log.save(write, defer_commit=True)
        assert after_kill(path) == found
