"""The list of initial members that a `Transport` sends in its first ping, and what it does with a peer's list."""

import struct

import pytest
from scripted_peer import greet, running, virtual

from pyraft import MemoryStorage
from pyraft.net.framing import Kind
from raftpb import ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, encode_conf_change

COMPLETE, PARTIAL = b"\1", b"\0"


def listed(ids):
    return b"".join(struct.pack("!Q", id) for id in ids)


def log(added, then=(), *, term=2, snapshot=None):
    """Return a committed log that adds the nodes `added` in term 1. `then` has the type and term of each further entry.

    `snapshot` is the configuration of a snapshot that replaces all entries.
    """
    kinds = [(EntryType.EntryConfChange, 1)] * len(added) + list(then)
    storage = MemoryStorage()
    for index, (kind, id) in enumerate(zip(kinds, [*added, *[99] * len(then)], strict=True), 1):
        storage.append([Entry(*kind, index, encode_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, id)))])
    storage.set_hard_state(HardState(term, 0, len(kinds)))
    if snapshot:
        storage.create_snapshot(len(kinds), snapshot, b"")
        storage.compact(len(kinds))
    return storage


def snapshotted(count):
    ids = range(1, count + 1)
    return log(ids, snapshot=ConfState(tuple(ids)))


TWO = listed([1, 2])
TOLD = {
    "no leader yet": (lambda: log([1, 2], term=1), [COMPLETE + TWO]),
    "more may follow from a leader": (lambda: log([1, 2]), [PARTIAL + TWO]),
    "then a proposal of term 1": (lambda: log([1, 2], [(EntryType.EntryNormal, 1)]), [COMPLETE + TWO]),
    "then a later change": (lambda: log([1, 2], [(EntryType.EntryConfChange, 2)]), [COMPLETE + TWO]),
    "65 entries": (lambda: log(range(1, 66), term=1), [PARTIAL + listed(range(1, 65))]),
    "snapshot at the commit index": (lambda: snapshotted(2), [PARTIAL + TWO]),
    "snapshot of 64": (lambda: snapshotted(64), [PARTIAL + listed(range(1, 65))]),
    "snapshot of 65": (lambda: snapshotted(65), []),
    "snapshot of more entries than voters": (lambda: log([1, 2, 3], snapshot=ConfState((1, 2))), []),
    "snapshot with a learner": (lambda: log([1, 2], snapshot=ConfState((1, 2), (3,))), []),
}


@pytest.mark.parametrize("case", TOLD)
@virtual
async def test_restarted_node_tells_only_what_its_log_proves_about_the_initial_members(case):
    make_log, told = TOLD[case]
    async with running(make_log()):
        assert (await greet()).bodies(Kind.PING) == told


@pytest.mark.parametrize(
    ("ours", "theirs", "is_logged"),
    [
        pytest.param([1, 2], COMPLETE + listed(range(1, 65)), True, id="64 members"),
        pytest.param([1, 2], COMPLETE + listed(range(1, 66)), False, id="65 members"),
        pytest.param([1, 2], COMPLETE + listed([1, 3])[:-1], False, id="cut short"),
        pytest.param([], COMPLETE + TWO, False, id="this node was not bootstrapped"),
    ],
)
@virtual
async def test_different_list_of_a_peer_is_logged_only_if_it_is_valid_and_this_node_has_one(
    caplog, ours, theirs, is_logged
):
    storage = log(ours, [(EntryType.EntryNormal, 2)], snapshot=None if ours else ConfState((1, 3)))
    async with running(storage):
        peer = await greet()
        await peer.say(Kind.PING, theirs)
        assert ("initial members" in caplog.text, peer.is_dropped) == (is_logged, False)
