"""`from_state` takes over each field of a `CoreState`, and shares nothing mutable with it."""

import dataclasses
import pickle

import pytest
from harness import Host, acked, append, follow, heartbeat, host, leader, log_of

from pyraft import AbortedRead, RawNode, ReadDropReason, ReadState, RefusedConfChange, Role
from pyraft.core.lease import HeartbeatRound
from pyraft.core.read_queue import PendingRead


def parts_of(state):
    log = state.log
    return [state, log, log.unstable, state.promise, state.lease, state.reads, state.anomalies, state.builder]


def containers_of(state):
    peer = state.tracker.progress[1]
    collections = [state.log.unstable.entries, state.reads.pending, state.reads.acked, state.builder.self_messages]
    return [*parts_of(state), *collections, *state.postponed_reads, peer, peer.inflights]


def filled_state(node, flag):
    """No two numbers in it are equal and no collection is empty, so that a lost or swapped field shows."""
    follow(node, 2)
    node.raw.propose(b"x")
    state = node.raw.export_state()
    fields = [(part, field.name) for part in parts_of(state) for field in dataclasses.fields(part)]
    for number, (part, name) in enumerate(fields, 100):
        kind = type(getattr(part, name))
        if name != "id" and kind in (bool, int, str):
            setattr(part, name, number % 2 == flag if kind is bool else kind(number))
    state.applied_config = state.tracker.config
    state.uncommitted_changes = (5, 6)
    state.builder.prev_role = Role.StateCandidate
    state.log.handed_out = ((3, 30), (4, 40))
    state.tracker.votes = ((1, True), (2, False))
    state.lease.rounds = (HeartbeatRound(1, 2), HeartbeatRound(3, 4))
    state.reads.pending = [PendingRead(2, b"pending", 3, 4)]
    state.reads.acked = {2: 3}
    state.postponed_reads = (PendingRead(3, b"postponed", 4, 5),)
    state.forwarded_reads = ((b"b", 1), (b"a", 2))
    state.msgs = (append(9, (7, 4), log_of([8], 5), 3), heartbeat(9, context=b"c"))
    state.read_states = (ReadState(1, b"answered"),)
    state.aborted_reads = tuple(AbortedRead(b"aborted", reason) for reason in ReadDropReason)
    state.refused_conf_changes = (RefusedConfChange(2, "refused"),)
    state.builder.self_messages = [acked(3, 4, from_=1)]
    return state


@pytest.mark.parametrize("flag", [False, True])
def test_a_rebuilt_node_exports_an_equal_state_that_shares_no_container(flag):
    node = leader(batch_append=flag, lazy_appends=False)
    state = filled_state(node, flag)
    expected = pickle.loads(pickle.dumps(state))
    twin = RawNode.from_state(node.config, state)
    first, second = twin.export_state(), twin.export_state()
    assert first == second == state == expected
    containers = [one for each in (state, first, second) for one in containers_of(each)]
    assert len(set(map(id, containers))) == len(containers)
    for one in containers_of(state):
        if isinstance(one, (list, dict)):
            one.clear()
    state.anomalies.rival_leaders = state.postponed_reads[0].index = state.tracker.progress[1].match = 0
    assert twin.export_state() == expected


def test_entries_being_applied_count_against_the_limit_of_a_rebuilt_node():
    entries = log_of([1] * 6)
    limit = 3 * entries[0].encoded_size()
    node = host([1] * 6, commit=2, async_storage_writes=True, max_committed_size_per_ready=limit)
    assert node.begin().committed_entries == entries[:2]
    twin = Host(node.config, node.raw.export_state())
    twin.raw.step(heartbeat(1, commit=6))
    assert twin.begin().committed_entries == entries[2:3]
    size = entries[0].encoded_size()
    assert twin.raw.export_state().log.handed_out == ((2, 2 * size), (3, size))
