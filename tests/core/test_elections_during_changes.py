"""A leader is elected at each step of any change of the voters, while quorums of the old and of the new voters run.

Up to renaming, a pair of voter sets is three numbers: how many stay, leave and join. The change runs message by
message, with a write behind each of its entries, while some nodes are served only when the leader needs them. After
each message the group is copied, all messages are lost, and a fault strikes the copy.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations, product

import pytest
from harness import Cluster, Host, change, config_of, storage_of

from pyraft import MemoryStorage, Role, StepError
from raftpb.enums import ENTRY_NORMAL
from raftpb.message import ConfState, HardState

ELECTION_TICK = 3
PAIRS = [
    (stay, leave, join)
    for stay, leave, join in product(range(6), repeat=3)
    if stay + leave + join <= 5 and stay + leave and stay + join and leave + join
]
STALLED = [(1, 1, 0), (1, 2, 0), (2, 2, 0), (1, 2, 2)]
"""2 to 1, 3 to 1, 4 to 2, and {1, 2, 3} to {1, 4, 5}."""


class Node(Host):
    """Knows the hard state of its last sync: a commit index alone needs none."""

    synced = HardState()

    def take(self):
        ready = super().take()
        if ready.must_sync:
            self.synced = self.storage.initial_state()[0]
        return ready

    def copy(self, restarted):
        storage = MemoryStorage()
        storage.apply_snapshot(self.storage.snapshot())
        storage.append(self.entries())
        storage.set_hard_state(self.synced if restarted else self.storage.initial_state()[0])
        config = replace(config_of(self.id, storage), **self.knobs)
        return Host(config, None if restarted else self.raw.export_state())

    def entries(self):
        return self.storage.entries(1, self.last + 1, 1 << 20)


class Change:
    def __init__(self, stay, leave, join, **knobs):
        ids = iter(range(1, stay + leave + join + 1))
        self.stay, self.leave, self.join = ({next(ids) for _ in range(count)} for count in (stay, leave, join))
        self.old, self.new = self.stay | self.leave, self.stay | self.join
        self.knobs = {"election_tick": ELECTION_TICK, **knobs}

    def steps(self, leader, slow):
        """Yield the nodes after each message. `slow` get theirs only when no other is left."""
        founders = ConfState(sorted(self.old), sorted(self.join))
        cluster = Cluster(())
        for id in sorted(self.old | self.new):
            cluster.hosts[id] = Node(config_of(id, storage_of(founders), **self.knobs))
            cluster[id].knobs = self.knobs
        first = cluster.elect(leader)
        first.raw.propose_conf_change(
            change(" ".join([f"v{id}" for id in self.join] + [f"r{id}" for id in self.leave]))
        )
        wire = first.settle()
        while wire:
            if first.role is Role.StateLeader and first.entries()[-1].type is not ENTRY_NORMAL:
                first.raw.propose(b"x")
                wire += first.settle()
            yield cluster.hosts
            m = wire.pop(next((at for at, m in enumerate(wire) if m.to not in slow), 0))
            wire += deliver(cluster.hosts, m)
        assert set(first.raw.status().config.conf_state().voters) == self.new
        yield cluster.hosts

    def faults(self, leader):
        """Yield who runs and who of them has restarted."""
        everybody = sorted(self.old | self.new)
        for count in range(1, len(everybody) + 1):
            for running in map(set, combinations(everybody, count)):
                if all(2 * len(running & voters) > len(voters) for voters in (self.old, self.new)):
                    yield running, running & {leader}
                    yield running, running & self.new

    def stalls(self):
        """Yield each state, up to renaming, in which a fault leaves the group without a leader."""
        seen = set()
        leaders = [min(ids) for ids in (self.stay, self.leave) if ids]
        for leader, slow in product(leaders, (self.new, self.old, self.stay, self.join, self.leave)):
            for nodes in self.steps(leader, slow - {leader}):
                now = {id: (node.role.name, node.last, node.commit) for id, node in nodes.items()}
                anew = {id: ("restarted", node.last, node.synced.commit) for id, node in nodes.items()}
                for running, restarted in self.faults(leader):
                    state = tuple(
                        sorted(
                            (id in self.old, id in self.new, (anew if id in restarted else now)[id]) for id in running
                        )
                    )
                    if state not in seen:
                        seen.add(state)
                        if not serves({id: nodes[id].copy(id in restarted) for id in sorted(running)}):
                            yield state


def deliver(nodes, m):
    try:
        return nodes[m.to].step(m) if m.to in nodes else []
    except StepError:  # an answer of a node that has left
        return []


def serves(nodes):
    """True if a leader commits and applies a new write within 20 election timeouts."""
    for _ in range(20 * ELECTION_TICK):
        for node in nodes.values():
            node.raw.tick()
            if node.role is Role.StateLeader:
                if node.data()[-1:] == [b"new"] and node.commit == node.last:
                    return True
                node.raw.propose(b"new")
            wire = node.settle()
            while wire:
                wire += deliver(nodes, wire.pop(0))
    return False


@pytest.mark.slow
@pytest.mark.parametrize("pair", [*STALLED[:2], (0, 1, 1), (1, 1, 1)], ids=str)
def test_a_leader_is_elected_after_a_fault_at_any_step_of_selected_voter_changes(pair):
    assert list(Change(*pair).stalls()) == []


@pytest.mark.long
@pytest.mark.parametrize("pair", STALLED, ids=str)
def test_without_commit_in_votes_elections_can_stall_during_a_conf_change(pair):
    assert any(Change(*pair, commit_in_votes=False).stalls())


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("pair", PAIRS, ids=str)
def test_a_leader_is_elected_after_a_fault_at_any_step_of_every_voter_change(pair):
    assert list(Change(*pair).stalls()) == []
