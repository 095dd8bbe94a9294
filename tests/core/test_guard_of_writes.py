"""`Config.guard_ready`: a write must be saved before it is confirmed, and a snapshot waits for older entries."""

import pytest
from harness import append, heartbeat, host, log_of, snapshot_message
from test_guard_of_calls import MODES, refused

from pyraft import Config, MemoryStorage, MisuseError, Peer, RawNode
from raftpb import ConfChange, ConfState, MessageType, Snapshot, SnapshotMetadata

ENTRIES = append(2, entries=log_of([2, 2]))
SNAPSHOT = snapshot_message(2, Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 9, 2)))


def confirm(node):
    """Report the oldest write as done, whether it is or not."""
    if node.append_work:
        node.raw.step_storage(node.append_work[0].responses[-1])
    else:
        node.raw.advance()


@MODES
@pytest.mark.parametrize("terms", [(), (1,) * 12], ids=["empty log", "old entries at these indexes"])
@pytest.mark.parametrize(("message", "last"), [(ENTRIES, 2), (SNAPSHOT, 9)], ids=["entries", "snapshot"])
def test_a_write_is_not_confirmed_until_it_is_saved(asynchronous, terms, message, last):
    node = host(terms, async_storage_writes=asynchronous)
    node.raw.step(message)
    ready = node.begin()
    refused(node, MisuseError, f"entry {last} is confirmed as saved, but is not in Config.storage", confirm, node)
    node.persist(ready.entries, ready.hard_state, ready.snapshot)
    confirm(node)
    unstable = node.raw.export_state().log.unstable
    assert (unstable.offset, unstable.snapshot) == (node.last + 1, None)


@MODES
def test_a_write_is_checked_after_earlier_ones_have_passed(asynchronous):
    node = host(async_storage_writes=asynchronous)
    node.step(ENTRIES)
    node.raw.step(append(2, (2, 2), log_of([2], 3)))
    node.begin()
    refused(node, MisuseError, "entry 3 is confirmed", confirm, node)


@MODES
@pytest.mark.parametrize("option", ["guard_ready", "guard_loop"])
def test_without_the_guard_a_write_is_not_checked(asynchronous, option):
    node = host(async_storage_writes=asynchronous, **{option: False})
    node.raw.step(ENTRIES)
    node.begin()
    confirm(node)
    assert node.raw.export_state().log.unstable.offset == 3


@MODES
@pytest.mark.parametrize(
    ("later", "last"),
    [(append(2, entries=log_of([2] * 3)), 3), (append(3, entries=log_of([3, 3])), 2), (SNAPSHOT, 9)],
    ids=["more entries", "other entries", "snapshot"],
)
def test_a_saved_write_is_confirmed_although_a_later_one_has_replaced_it(asynchronous, later, last):
    node = host(async_storage_writes=asynchronous)
    node.raw.step(ENTRIES)
    node.begin()
    node.raw.step(later)
    if asynchronous:  # The thread does both writes before the node hears of the first.
        node.begin()
        for write in node.append_work:
            node.persist(write.entries, None, write.snapshot)
        node.persist = lambda *_: None
    node.settle()
    assert node.last == node.storage.last_index() == last


def test_a_write_is_confirmed_although_it_was_compacted():
    storage = MemoryStorage()
    node = RawNode(Config(id=1, storage=storage))
    node.bootstrap([Peer(1)])
    storage.append(node.ready().entries)
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState((1,)), 5, 1)))
    node.apply_conf_change(ConfChange(node_id=1))
    node.advance()
    assert node.applied_state()[0] == 1


def test_a_snapshot_and_all_later_writes_wait_for_the_apply_thread_while_heartbeats_are_answered():
    node = host(async_storage_writes=True)
    node.step(ENTRIES)
    for commit in (1, 2):
        node.raw.step(heartbeat(2, commit))
        node.begin()
        node.append()
    node.raw.step(SNAPSHOT)
    node.raw.step(append(2, (2, 9), log_of([2], 10), commit=10))
    while node.apply_work:
        assert not node.raw.has_ready()
        node.raw.step(heartbeat(2))
        assert node.raw.has_ready()
        ready = node.begin()
        assert [m.type for m in ready.messages] == [MessageType.MsgHeartbeatResp]
        assert (ready.snapshot, ready.entries, ready.hard_state) == (None, [], None)
        node.apply_next()
    assert [(m.type, m.index) for m in node.settle()] == [(MessageType.MsgAppResp, 9), (MessageType.MsgAppResp, 10)]
    assert (node.restored, node.data()) == (9, [b"1", b"2", b"10"])
