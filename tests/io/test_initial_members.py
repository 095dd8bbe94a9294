"""The comparison of initial members, where a snapshot has replaced the bootstrap entries."""

import asyncio
from contextlib import AsyncExitStack
from itertools import product

import pytest
from scripted_peer import ME, greet, heartbeat, running, virtual
from waiting import until

from examples.own_loop.startup import running_node
from pyraft import MemoryStorage
from pyraft.io.initial_members import InitialMembers, OwnMembers
from pyraft.net.framing import Kind
from pyraft.processes import free_ports
from raftpb import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Snapshot,
    SnapshotMetadata,
    encode_conf_change,
    encode_message,
)

REPORT = "has the initial members"


def log(voters, terms, *, snapshot=0, keep=0, commit=None, learners=()):
    """Return what a log says whose entries have `terms`. Its entries of term 1 add the voters, as far as they go."""
    entries = [Entry(term=term, index=index) for index, term in enumerate(terms, 1)]
    for index, id in enumerate(voters[: terms.count(1)], 1):
        data = encode_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, id))
        entries[index - 1] = Entry(EntryType.EntryConfChange, 1, index, data)
    storage = MemoryStorage()
    storage.append(entries)
    storage.set_hard_state(HardState(terms[-1], 0, len(terms) if commit is None else commit))
    if snapshot:
        storage.create_snapshot(snapshot, ConfState(voters, learners), b"")
        storage.compact(snapshot - keep)
    return InitialMembers.read(storage)


@pytest.mark.parametrize("keep", [0, 2])
@pytest.mark.parametrize("others", [(1,), (1, 2), (1, 2, 4), (1, 2, 3, 4)])
def test_all_initial_members_are_still_known_after_a_snapshot_covers_the_bootstrap_entries(others, keep):
    ours = log((1, 2, 3), [1, 1, 1, 2], snapshot=3, keep=keep)
    assert ours == InitialMembers(frozenset({1, 2, 3}), is_complete=True)
    assert ours.contradicts(log(others, [1] * len(others) + [2], snapshot=len(others)))


def test_nodes_of_one_group_never_disagree_on_its_initial_members_however_far_their_logs_have_advanced():
    members = [
        log((1, 2, 3), [1, 1, 1]),  # All that a node of 0.5 tells comes from entries.
        log((1, 2, 3), [1, 1, 1, 2]),
        log((1, 2, 3), [1, 1, 1], snapshot=3),
        log((1, 2, 3), [1, 1, 1, 2], snapshot=3),
        log((1, 2, 3), [1, 1, 1, 2], snapshot=2),  # It has applied the entries in parts.
        log((1, 2), [1, 1], snapshot=2),  # It joins, and receives the entries one by one.
        log((1, 2), [1, 1, 1, 2], snapshot=2),
        log((1, 2, 4), [1, 1, 1, 2, 2, 2, 3], snapshot=6),  # The members have changed.
        log((1, 2, 3, 4, 5, 6), [1, 1, 1, 2, 2, 2, 3], snapshot=6, keep=3),
    ]
    assert not any(one.contradicts(other) for one, other in product(members, repeat=2))


def test_members_of_one_group_with_term_1_snapshots_are_not_taken_for_different_groups():
    members = [
        log((1, 2), [1, 1], snapshot=2),
        log((1, 2), [1, 1, 1], snapshot=2),
        log((1, 2), [1, 1, 2], snapshot=2, commit=2),  # Entry 3 will be replaced.
        log((1, 2, 3), [1, 1, 1], snapshot=3),
        log((1, 2, 3), [1, 1, 1, 1, 1, 2], snapshot=5),
        log((1, 2, 3, 4), [1, 1, 1, 1, 2], snapshot=4, learners=(5,)),
    ]
    assert not any(one.contradicts(other) for one, other in product(members, repeat=2))


@pytest.mark.parametrize("start", ["bootstrap", "joins", "is given its members"])
def test_initial_member_list_read_from_a_snapshot_counts_as_complete_only_on_a_bootstrapped_node(start):
    storage = MemoryStorage()
    if start == "is given its members":
        storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState((1,)), 0, 0)))
    own = OwnMembers(lambda: InitialMembers.read(storage))
    if start == "joins":
        assert not own.get().ids
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState((1, 2)), 2, 1)))
    assert own.get() == InitialMembers(frozenset({1, 2}), is_complete=start == "bootstrap")


@pytest.mark.parametrize(("theirs", "is_refused"), [({2, ME}, False), (set(), False), ({2}, True), ({2, 3, ME}, True)])
@virtual
async def test_messages_of_a_peer_with_other_initial_members_do_not_reach_the_node(theirs, is_refused, caplog):
    storage = MemoryStorage()
    changes = [encode_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, id)) for id in (2, ME)]
    storage.append([Entry(EntryType.EntryConfChange, 1, index, data) for index, data in enumerate(changes, 1)])
    storage.set_hard_state(HardState(1, 0, 2))
    async with running(storage) as (node, _):
        peer = await greet()
        for ids in (theirs, {2, ME}):  # A second list does not lift the refusal.
            await peer.say(Kind.PING, InitialMembers(frozenset(ids), is_complete=bool(ids)).encode())
            await peer.say(Kind.MESSAGES, encode_message(heartbeat(ME, 2)))
        assert len(node.received) == (0 if is_refused else 2)
        assert not peer.is_dropped
    assert (REPORT in caplog.text) is is_refused


def addresses(count):
    return {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(count), 1)}


@pytest.mark.long
@pytest.mark.parametrize("lists", [[(1,), (1, 2, 3), (1, 2, 3)], [(1, 3), (1, 2, 3), (1, 2, 3)]], ids=str)
def test_example_application_logs_both_lists_if_its_nodes_start_with_different_initial_members(tmp_path, caplog, lists):
    async def main():
        cluster = addresses(3)
        async with AsyncExitStack() as stack:
            for id, ids in enumerate(lists, 1):
                listed = {one: cluster[one] for one in ids}
                node = await stack.enter_async_context(running_node(id, listed, tmp_path / str(id), first_start=True))
            await until(lambda: node.raft.storage.first_index() > 1, seconds=10)
            node.raft.campaign()  # The last node connects before there is a leader.
            await until(lambda: REPORT in caplog.text, seconds=20)

    asyncio.run(main())
    assert f"{list(lists[0])}" in caplog.text
    assert "[1, 2, 3]" in caplog.text


@pytest.mark.long
def test_example_application_logs_no_initial_members_mismatch_after_a_join_and_a_restart(tmp_path, caplog):
    cluster = addresses(3)
    founders = {id: cluster[id] for id in (1, 2)}

    async def main():
        async with running_node(1, founders, tmp_path / "1", first_start=True) as one:
            async with running_node(2, founders, tmp_path / "2", first_start=True):
                await until(lambda: one.raft.basic_status().applied > 2, seconds=20)
            async with (
                running_node(2, founders, tmp_path / "2"),
                running_node(3, cluster, tmp_path / "3", join=True, first_start=True) as three,
            ):
                await until(lambda: one.raft.basic_status().soft_state.leader, seconds=20)
                await one.add_member(3, cluster[3])
                await until(lambda: len(three.requests.members) == 3, seconds=20)

    asyncio.run(main())
    assert REPORT not in caplog.text
