"""Runs one seed of a mixed group: bootstrap, random faults, and a final liveness check."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

from raftpb.integers import MAX_INTEGER
from raftpb.message import ConfState, Snapshot, SnapshotMetadata
from rafttest.sim.core.checker import oracle
from tests.simulators.mixed.go_process import GoNode, GoProcess, GoProcessError
from tests.simulators.mixed.group import Group
from tests.simulators.mixed.invariants import ViolationError
from tests.simulators.mixed.peer import MixedNode, MixedSettings
from tests.simulators.mixed.python_node import PythonNode

EVENTS: Final = 10000
"""Number of random events in the fault phase of a run."""
LEASE_EVENTS: Final = 2000
"""Number of random events in a run with lease reads, where one event often ticks all nodes and delivers all
messages.
"""
LAST_WRITE: Final = b"the write that shows that the group is alive"
_ROUNDS: Final = 60
"""Maximum rounds of the final liveness phase. It runs once with all nodes, and if need be again with members only."""


@dataclass(frozen=True, slots=True)
class MixedResult:
    """The result of one seed. `broken` describes the violated invariant, and is empty if all held."""

    seed: int
    events: int
    trace_hash: str
    counts: dict[str, int]
    broken: str
    recent: tuple[str, ...]

    def __bool__(self) -> bool:
        """Return True if no invariant was violated."""
        return not self.broken


def run(process: GoProcess, seed: int) -> MixedResult:
    """Simulate a cluster that mixes pyraft and etcd/raft nodes, and check its invariants under random events.

    Args:
        process: The Go process that runs the etcd/raft nodes.
        seed: The seed for all random choices.

    Returns:
        The result of the run, which includes the violated invariant if there is one.

    Raises:
        GoProcessError: The Go process has failed.
    """
    random = Random(seed)
    group, broken = _random_group(process, random), ""
    try:
        process.seed(seed)
        group.found()
        for _ in range(LEASE_EVENTS if group.has_leases else EVENTS):
            group.happen()
        come_to_rest(group)
    except ViolationError as error:
        broken = str(error)
    except GoProcessError as error:
        raise GoProcessError(f"seed {seed}, after {group.recent[-1:]}: {error}") from error
    counts = dict(sorted(group.counts.items()))
    counts["reads judged"] = group.checker.reads
    return MixedResult(seed, group.events, group.trace_hash(), counts, broken, tuple(group.recent))


def _random_group(process: GoProcess, random: Random) -> Group:
    size, voters = random.choice(((3, 3), (4, 3), (5, 3), (5, 4), (5, 5)))
    ids = random.choice(((1, 2, 3, 4, 5), (1, 127, 300, 1 << 40, MAX_INTEGER)))[:size]
    go_nodes = set(random.sample(ids, random.randrange(1, size)))
    peers: dict[int, MixedNode] = {}
    settings: dict[int, MixedSettings] = {}
    is_safe = random.random() < 0.5
    reads_by_lease = is_safe and random.random() < 0.3
    guards = (True, True) if is_safe else random.choice(((False, False), (False, False), (True, False), (True, True)))
    election_tick = random.randrange(5, 11)
    step_down = random.random() < 0.5
    for id in ids:
        peers[id] = GoNode(process) if id in go_nodes else PythonNode(Random(random.randrange(1 << 30)))
        settings[id] = MixedSettings(
            election_tick=election_tick,
            heartbeat_tick=1,
            max_size_per_msg=random.choice((1, 64, 1 << 20)),
            max_committed_size_per_ready=random.choice((64, 1 << 20)),
            max_inflight_msgs=random.choice((1, 4, 256)),
            check_quorum=guards[0],
            pre_vote=guards[1],
            is_asynchronous=random.random() < 0.4,
            step_down_on_removal=step_down or reads_by_lease,
            batch_append=random.random() < 0.3,
            is_safe=is_safe,
            reads_by_lease=reads_by_lease,
        )
    index, term = random.choice(((2, 1), (2, 1), (126, 127), (16382, 16383), (1 << 40, 1 << 31)))
    start = Snapshot(b"", SnapshotMetadata(ConfState(tuple(ids[:voters])), index, term))
    group = Group(random, peers, start, settings)
    group.has_leases = reads_by_lease
    group.is_fifo = random.random() < 0.3 or reads_by_lease
    if not reads_by_lease:
        group.loss = random.choice((0.0, 0.02, 0.15))
        group.repeat = random.choice((0.0, 0.05, 0.2))
    group.count("groups with our defaults" if is_safe else "groups with the reference's defaults")
    group.count("groups with leases", int(reads_by_lease))
    for id, peer in peers.items():
        group.count(f"nodes of {peer.library} with asynchronous writes", int(settings[id].is_asynchronous))
    return group


def come_to_rest(group: Group) -> None:
    """End the faults, and check that the group has a leader, commits a write, answers reads on all members and
    converges.

    Raises ViolationError.
    """
    group.calm_down()
    if _until_quiescent(group, are_strangers_stopped=False):
        return
    # Retry with non-members stopped. A removed node can disrupt a group without CheckQuorum forever, or stay leader and
    # answer no forwarded reads.
    if not _until_quiescent(group, are_strangers_stopped=True):
        shown = {id: (one.role, one.term, one.commit, one.applied, one.last) for id, one in group.shown.items()}
        raise ViolationError(
            "liveness", f"no rest in {group.checker.conf}: {shown}, reads answered by {group.answered}"
        )
    group.count("groups that come to rest once the removed are stopped")


def _until_quiescent(group: Group, are_strangers_stopped: bool) -> bool:
    for _ in range(_ROUNDS):
        if are_strangers_stopped:
            group.stop_strangers()
        if _is_quiescent(group):
            return True
        if leader := group.latest_leader():
            if group.checker.conf.voters_outgoing and not group.checker.conf.auto_leave:
                group.change()
            group.write(leader, LAST_WRITE)
        for id in oracle.members_of(group.checker.conf):
            if id not in group.answered:
                group.read_at(id)
        group.tick_all()
    return _is_quiescent(group)


def _is_quiescent(group: Group) -> bool:
    """Return True if the group has converged.

    That is: the configuration is not joint, the leader is a member and has committed its entire log, including
    `LAST_WRITE`, all members have applied the same entries, and each has answered a read.
    """
    leader = group.latest_leader()
    members = oracle.members_of(group.checker.conf)
    if leader not in members or group.checker.conf.voters_outgoing or not group.answered >= {*members}:
        return False
    records = [group.checker.records[id] for id in members]
    highest = group.checker.records[leader].applied
    return (
        group.shown[leader].commit == group.shown[leader].last == highest
        and all((record.applied, record.digest) == (highest, records[0].digest) for record in records)
        and any(data == LAST_WRITE for _term, _type, data in group.checker.truth.values())
    )
