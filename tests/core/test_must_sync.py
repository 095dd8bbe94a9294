"""`must_sync` for the commit of a membership change: a loop that obeys the flag survives a power failure."""

import asyncio
import copy
import dataclasses
from contextlib import suppress

import pytest
from harness import Host, append, change, config_of, heartbeat, host, log_of, snapshot_message
from virtual_time import run

from pyraft import CoreState, Duties, MemoryStorage, Peer, RawNode, ReadyLoop, Role, StepError, aio
from raftpb import ConfState, EntryType, Snapshot, SnapshotMetadata, decode_change, encode_conf_change_v2


def follower_with_changes_at(*indexes, **options):
    """Return a follower that has written the entries 1 to 6 of term 1, one by one, and has committed none."""
    node = host(**options)
    for entry in log_of([1] * 6):
        if entry.index in indexes:
            entry.type, entry.data = EntryType.EntryConfChangeV2, encode_conf_change_v2(change(f"l{10 + entry.index}"))
        node.step(append(1, (node.storage.term(node.last), node.last), [entry]))
    return node


def commit_needs_sync(node, index):
    node.raw.step(heartbeat(node.term, index))
    ready = node.take()
    node.settle()
    assert ready.hard_state.commit == index
    return ready.must_sync


def commits_that_need_sync(node):
    return [index for index in range(node.commit + 1, node.last + 1) if commit_needs_sync(node, index)]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_commit_needs_a_sync_only_if_it_newly_covers_a_membership_change(is_async):
    assert commits_that_need_sync(follower_with_changes_at(2, 3, 5, async_storage_writes=is_async)) == [2, 3, 5]


def test_the_sync_comes_with_the_commit_index_even_if_the_change_is_applied_in_a_later_ready():
    node = follower_with_changes_at(3, 5, max_committed_size_per_ready=1)
    node.raw.step(heartbeat(1, 6))
    assert [node.take().must_sync for _ in range(6)] == [True] + [False] * 5
    assert len(node.applied) == 6


@pytest.mark.parametrize(("first_replaced", "synced"), [(2, []), (3, [2]), (4, [2]), (5, [2, 4])])
def test_a_change_that_a_new_leader_has_replaced_needs_no_sync(first_replaced, synced):
    node = follower_with_changes_at(2, 4)
    node.step(append(2, (1, first_replaced - 1), log_of([2] * 4, first_replaced)))
    assert commits_that_need_sync(node) == synced


def test_a_snapshot_drops_the_uncommitted_changes_with_the_log():
    node = follower_with_changes_at(2, 5)
    node.step(snapshot_message(2, Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 3, 2))))
    assert node.raw.export_state().uncommitted_changes == ()
    node.step(append(2, (2, 3), log_of([2] * 3, 4)))
    assert commits_that_need_sync(node) == []


def test_a_restart_syncs_the_commit_that_it_infers_and_later_that_of_the_last_change():
    node = follower_with_changes_at(2, 5).restart()
    first = node.take()
    assert (first.hard_state.commit, first.must_sync) == (2, True)
    assert commits_that_need_sync(node) == [5]


def test_a_node_that_validates_no_changes_finds_them_all_at_a_restart():
    node = follower_with_changes_at(2, 5).restart(disable_conf_change_validation=True)
    assert commits_that_need_sync(node) == [2, 5]


def test_a_change_that_the_stored_snapshot_covers_needs_no_sync_after_a_restart():
    node = follower_with_changes_at(2)
    node.storage.create_snapshot(2, ConfState((1, 2, 3), (12,)), b"")
    assert commits_that_need_sync(node.restart()) == []


def test_a_node_from_an_exported_state_syncs_the_commit_of_its_changes():
    node = follower_with_changes_at(4)
    assert commits_that_need_sync(Host(node.config, node.raw.export_state())) == [4]


def fields_of_0_11(state):
    values = {field.name: getattr(state, field.name) for field in dataclasses.fields(state)}
    del values["uncommitted_changes"]
    return values


def test_a_core_state_needs_only_the_fields_of_0_11():
    state = host().raw.export_state()
    assert CoreState(**fields_of_0_11(state)) == state


@pytest.mark.parametrize("was_compiled", [False, True])
def test_a_core_state_loads_from_the_pickle_of_either_build_of_0_11(was_compiled):
    state = host().raw.export_state()
    values = fields_of_0_11(state)

    class Released:
        def __reduce__(self):
            return CoreState.__new__, (CoreState,), values if was_compiled else (None, values)

    assert copy.copy(Released()) == state


# A power failure


class OnRawNode:
    """A member whose disk keeps only what `must_sync` has asked for. `running` has the members that it can reach."""

    is_async = False

    def __init__(self, id, running, synced=()):
        self.running, self.log = running, MemoryStorage()
        self.written, self.synced = [], synced
        for write in synced:
            self.save(write)
        self.raw = RawNode(config_of(id, self.log, async_storage_writes=self.is_async))
        self.node = self.raw
        running[id] = self

    def save(self, write):
        self.log.append(write.entries)
        if write.hard_state is not None:
            self.log.set_hard_state(write.hard_state)
        self.written.append(write)
        if write.must_sync:
            self.synced = tuple(self.written)

    def send(self, messages):
        for message in messages:
            if message.to in self.running:
                with suppress(StepError):
                    self.running[message.to].raw.step(message)

    def handle(self, ready):
        self.save(ready)
        self.send(ready.messages)
        for entry in ready.committed_entries:
            if entry.type is not EntryType.EntryNormal:
                self.node.apply_conf_change(decode_change(entry))
        self.node.advance()

    async def work(self):
        while self.raw.has_ready():
            self.handle(self.raw.ready())


class OnAioNode(OnRawNode):
    def __init__(self, *args):
        super().__init__(*args)
        self.node = aio.Node(self.raw.config, self.raw)

    async def work(self):
        while self.raw.has_ready():
            self.handle(await asyncio.wait_for(self.node.ready(), 1))


class Callbacks(Duties):
    def __init__(self, member):
        self.member = member

    def persist(self, write):
        self.member.save(write)
        write.finish()

    def channel(self, to):
        return self.member.send

    def apply(self, entries):
        pass


class OnReadyLoop(OnRawNode):
    def __init__(self, *args):
        super().__init__(*args)
        self.loop = ReadyLoop()
        self.loop.add(self.raw, None, Callbacks(self))

    async def work(self):
        self.loop.run()


class OnAsynchronousReadyLoop(OnReadyLoop):
    is_async = True


async def leaders_after(ticks, running):
    for _ in range(ticks):
        for member in running.values():
            member.node.tick()
            await member.work()
    return [id for id, member in running.items() if member.raw.basic_status().soft_state.role is Role.StateLeader]


@pytest.mark.parametrize("kind", [OnRawNode, OnAioNode, OnReadyLoop, OnAsynchronousReadyLoop])
@pytest.mark.parametrize("size", [2, 4])
def test_a_quorum_of_the_remaining_voters_elects_a_leader_after_a_removal_and_a_power_failure(kind, size):
    """Half of the founders come back, who are a quorum only of the new configuration."""

    async def scenario():
        running, founders = {}, range(1, size + 1)
        for id in founders:
            kind(id, running).raw.bootstrap([Peer(one) for one in founders])
        (leader,) = await leaders_after(30, running)
        removed = leader % size + 1
        running[leader].raw.propose_conf_change(change(f"r{removed}"))
        await leaders_after(5, running)
        del running[removed]
        assert all(removed not in member.raw.applied_state()[1].voters for member in running.values())

        restarted = {}
        for id in list(running)[: size // 2]:
            kind(id, restarted, running[id].synced)
        assert len(await leaders_after(50, restarted)) == 1

    run(scenario())
