"""Directed schedule: a cluster that does only what a test says, for schedules that random events hardly ever produce.

    s = DirectedSchedule(3)              nodes 1, 2, 3: each has a disk, and ticks only when told to
    s.elect(1)
    s.propose(1, b"x")
    s.persist(1)                         written and synced, nothing sent yet
    s.crash(1)
    s.restart(1)
    s.run_until_idle()                   nodes work and messages arrive until there is nothing left to do
    s.converge()                         faults end; there must be a leader, a write and equal states

Nothing happens unless the test asks for it: no ticks, no timeouts, no losses. A message waits until it is delivered or
dropped, or until `run_until_idle`. A step such as `deliver` or `ready` raises ScheduleError if it finds nothing to do,
so it cannot be skipped unnoticed. The checker checks every invariant at each step (`checker.safety`). The first
violation raises Violation, with the end of the scenario attached. The same schedule gives the same trace hash in every
process: the election timeouts of a node depend only on its id, and their sequence restarts when the node does.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from random import Random
from typing import Final, Unpack

from pyraft import (
    BasicStatus,
    CampaignRefusal,
    Config,
    MemoryStorage,
    NullLogger,
    ProgressState,
    ReadOnlyOption,
    Ready,
    Role,
    SnapshotStatus,
    StepError,
    TransferRefusal,
)
from raftpb.confchange import ConfChangeV2, parse_changes
from raftpb.enums import ENTRY_NORMAL, TRANSITION_AUTO, ConfChangeTransition
from raftpb.message import ConfState, Message, Snapshot, SnapshotMetadata
from rafttest.sim.checker.violation import Violation
from rafttest.sim.core.checker import oracle
from rafttest.sim.core.checker.history import Limits, digest_after
from rafttest.sim.core.checker.safety import Checker
from rafttest.sim.core.cluster.disk import SimDisk, copy_of
from rafttest.sim.core.context import describe
from rafttest.sim.directed.mailbox import Mailbox, ScheduleError
from rafttest.sim.directed.manual_node import Knobs, ManualNode

FIRST: Final = 3
"""The index of the first entry. Every initial member starts from a snapshot at index 2, term 1."""

_MAX_ROUNDS: Final = 1000
_ROOM: Final = 1 << 20
_SHOWN: Final = 40


class _Checker(AbstractContextManager[None]):
    """A context manager around a check. It suppresses a Violation if `forgive` returns True for it."""

    def __init__(self, forgive: Callable[[Violation], bool]) -> None:
        self._forgive = forgive

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> bool:
        return isinstance(error, Violation) and self._forgive(error)


class DirectedSchedule(Mailbox):
    """A simulated cluster that you drive one step at a time, with all invariants checked at each step.

    Args:
        voters: The number of voters. Their ids start at 1.
        learners: The number of learners. Their ids follow those of the voters.
        spares: The number of further nodes, which are not members and have empty disks.
        forgives: The names of invariants whose violation is added to `forgiven` instead of raising an error.
        own: `Config` options for individual nodes, by id. You may change the `own` attribute before a restart.
        **knobs: `Config` options for all nodes.

    Example:
        ```python
        schedule = DirectedSchedule(3, pre_vote=False)
        schedule.campaign(1)
        schedule.handle(1)
        schedule.converge()
        ```
    """

    def __init__(
        self,
        voters: int = 3,
        *,
        learners: int = 0,
        spares: int = 0,
        forgives: Collection[str] = (),
        own: Mapping[int, Knobs] | None = None,
        **knobs: Unpack[Knobs],
    ) -> None:
        super().__init__()
        members = ConfState(tuple(range(1, voters + 1)), tuple(range(voters + 1, voters + learners + 1)))
        state = digest_after(b"", 0, 0, ENTRY_NORMAL, b"")
        self.beginning: Final = Snapshot(state, SnapshotMetadata(members, FIRST - 1, 1))
        self.knobs = knobs
        self.own = dict(own or {})
        self.forgives = forgives
        self.forgiven: list[str] = []
        self.scenario: list[str] = []
        self.refused: list[StepError] = []
        """The errors with which nodes have rejected messages."""
        self.checker = self._checker()
        self._violation_filter = _Checker(self.forgive)
        self._paused: set[int] = set()
        self._nodes: dict[int, ManualNode] = {}
        for id in range(1, voters + learners + spares + 1):
            self._add(id, SimDisk(self.beginning if id <= voters + learners else None))

    def _add(self, id: int, disk: SimDisk) -> None:
        self._nodes[id] = ManualNode(
            id, disk, self.checker, lambda storage: self._config(id, storage), self.post, self._violation_filter
        )

    def _config(self, id: int, storage: MemoryStorage) -> Config:
        knobs: Knobs = {**self.knobs, **self.own.get(id, {})}
        return Config(id=id, storage=storage, random=Random(id), logger=NullLogger(), **knobs)

    def _checker(self) -> Checker:
        config = self._config(1, MemoryStorage())
        uncommitted = config.max_uncommitted_entries_size or 1 << 62
        limits = Limits(
            config.max_size_per_msg,
            uncommitted + _ROOM,
            config.max_pending_reads or 1 << 62,
            config.max_inflight_msgs,
            config.election_tick,
        )
        return Checker(self.beginning, limits, config.read_only_option is not ReadOnlyOption.ReadOnlySafe)

    def forgive(self, error: Violation) -> bool:
        """Return True if `forgives` allows this violation. Otherwise attach the last events to `error`."""
        if error.invariant not in self.forgives:
            error.add_note("".join(f"  {line}\n" for line in self.scenario[-_SHOWN:]))
            return False
        self.forgiven.append(error.invariant)
        self.note(f"forgiven: {error}")
        return True

    def note(self, text: str) -> None:
        self.scenario.append(text)

    def trace_hash(self) -> str:
        """Return a hash of all events so far."""
        return hashlib.blake2b("\n".join(self.scenario).encode(), digest_size=16).hexdigest()

    def node(self, n: int) -> ManualNode:
        """Return node `n`, for operations that this class has no method for."""
        return self._nodes[n]

    def _up(self, n: int) -> ManualNode:
        node = self._nodes[n]
        if not node.is_up:
            raise ScheduleError(f"node {n} is down")
        return node

    # -- requests

    def campaign(self, n: int) -> CampaignRefusal | None:
        """Let node `n` campaign. Return the reason if it does not, else None."""
        self.note(f"campaign {n}")
        refusal = self._up(n).raw.campaign()
        self._up(n).observe()
        return refusal

    def elect(self, n: int) -> None:
        """Make node `n` the leader. Raises ScheduleError if that fails.

        First the followers forget their leader, because they would not vote for another node. With lease-based reads,
        time passes instead.
        """
        for id, node in self._nodes.items():
            if node.is_up and node.lets_forget and id not in self._paused and not self.leads(id):
                self.forget_leader(id)
        refusal = self.campaign(n)
        self.run_until_idle()
        if not self.leads(n):
            raise ScheduleError(f"node {n} does not lead: {refusal or self.status(n)}")

    def propose(self, n: int, *data: bytes) -> None:
        """Propose writes, one entry each. Raises ProposalDroppedError."""
        for one in data:
            self.note(f"propose {n} {one!r}")
            self.checker.proposed.add(one)
            self.checker.offered(n, one)
            self._up(n).raw.propose(one)
            self._up(n).observe()

    def change(self, n: int, steps: str, transition: ConfChangeTransition = TRANSITION_AUTO) -> None:
        """Propose a membership change such as "v4 r1 l2". Empty `steps` proposes leaving a joint configuration."""
        self.note(f"change {n} {steps} {transition.name}")
        self._up(n).raw.propose_conf_change(ConfChangeV2(parse_changes(steps), transition) if steps else None)
        self._up(n).observe()

    def read(self, n: int, context: bytes) -> None:
        """Ask for a read index; `answer` returns it later. Raises ReadDroppedError."""
        self.note(f"read {n} {context!r}")
        self.checker.read_invoked(n, context)
        self._up(n).raw.read_index(context)
        self._up(n).observe()

    def answer(self, n: int, context: bytes) -> int | None:
        """Return the read index with which node `n` answered the read `context`, or None if it has not answered."""
        return self._nodes[n].answers.get(context)

    def transfer(self, leader: int, target: int) -> TransferRefusal | None:
        """Ask `leader` to transfer leadership to `target`. Return the reason if it does not, else None."""
        self.note(f"transfer {leader} {target}")
        refusal = self._up(leader).raw.transfer_leader(target)
        self._up(leader).observe()
        return refusal

    def forget_leader(self, n: int) -> None:
        """Make node `n` forget its leader, as if the leader had died."""
        self.note(f"forget {n}")
        self._up(n).raw.forget_leader()
        self._up(n).observe()

    def tick(self, n: int, count: int = 1) -> None:
        """Advance only the clock of node `n`, by `count` ticks."""
        for _ in range(count):
            self.note(f"tick {n}")
            self._up(n).tick()

    def pass_time(self, ticks: int, *nodes: int) -> None:
        """Tick all running nodes, or only `nodes`, `ticks` times. Call `run_until_idle` after each tick."""
        for _ in range(ticks):
            for n, node in self._nodes.items():
                if node.is_up and n not in self._paused and (not nodes or n in nodes):
                    self.tick(n)
            self.run_until_idle()

    def report_unreachable(self, n: int, to: int) -> None:
        """Report to node `n` that its messages to `to` do not arrive."""
        self._up(n).raw.report_unreachable(to)
        self._up(n).observe()

    def report_snapshot(self, n: int, to: int, arrived: bool) -> None:
        """Report to node `n` whether its snapshot to `to` has arrived."""
        status = SnapshotStatus.SnapshotFinish if arrived else SnapshotStatus.SnapshotFailure
        self._up(n).raw.report_snapshot(to, status)
        self._up(n).observe()

    # -- steps of handling a Ready; see `manual_node`

    def ready(self, n: int) -> Ready:
        """Let node `n` take a Ready."""
        self.note(f"ready {n}")
        return self._up(n).ready()

    def persist(self, n: int, heard: bool = True) -> None:
        """Make node `n` write, and sync if the write needs it.

        With asynchronous writes and `heard=False`, the core learns of the write at `hear`.
        """
        self.note(f"persist {n}")
        self._up(n).persist()
        if heard:
            self._up(n).hear_all()

    def hear(self, n: int) -> None:
        """Tell the core of node `n` about all asynchronous writes that have finished."""
        self.note(f"hear {n}")
        self._up(n).hear_all()

    def send(self, n: int) -> None:
        """Make node `n` persist its Ready and send the messages. This is not available with asynchronous writes."""
        self.note(f"send {n}")
        self._up(n).send()

    def apply(self, n: int) -> None:
        """Make node `n` apply its committed entries. With synchronous writes, this completes its Ready."""
        self.note(f"apply {n}")
        self._up(n).apply()
        self._up(n).hear_all()

    def handle(self, *nodes: int) -> None:
        """Make each of `nodes` finish all its pending work. No messages are delivered."""
        for n in nodes:
            self.note(f"handle {n}")
            self._up(n).handle()

    # -- messages

    def arrive(self, m: Message, at: int | None = None) -> None:
        """Deliver `m` to its receiver, or to node `at`, even if it was delivered before. A node that is down ignores
        it.

        The sender of a snapshot is informed when it arrives, but not when it is lost; use `report_snapshot` for this.
        """
        node = self._nodes[m.to if at is None else at]
        self.note(f"deliver {describe(m)}" + ("" if at is None else f" at {at}"))
        if node.is_up and (refusal := node.receive(m)) is not None:
            self.note(f"refused: {refusal}")
            self.refused.append(refusal)
        if m.snapshot is not None and self._nodes[m.from_].is_up:
            self.report_snapshot(m.from_, m.to, node.is_up)

    # -- disks

    def crash(self, *nodes: int, keep: int = 0) -> None:
        """Stop these nodes at once, and keep only the first `keep` of their unsynced records."""
        for n in nodes:
            lost = self._up(n).crash(keep)
            self.note(f"crash {n} lost={lost}")

    def restart(self, *nodes: int) -> None:
        """Start these nodes from the data on their disks."""
        for n in nodes:
            if self._nodes[n].is_up:
                raise ScheduleError(f"node {n} runs already")
            self.note(f"start {n}")
            self._nodes[n].start()

    def backup(self, n: int) -> MemoryStorage:
        """Return a copy of the durable contents of node `n`'s disk."""
        return copy_of(self._nodes[n].disk.durable)

    def wipe(self, n: int) -> None:
        """Start node `n`, which is down, under its old id with an empty disk."""
        self.restore(n, MemoryStorage())

    def restore(self, n: int, backup: MemoryStorage) -> None:
        """Start node `n`, which is down, with an old copy of its disk."""
        if self._nodes[n].is_up:
            raise ScheduleError(f"node {n} runs; crash it first")
        self._nodes[n].replace_disk(backup)
        self.restart(n)

    def compact(self, n: int, behind: int = 0) -> None:
        """Make node `n` snapshot its applied state, and compact its log except for the last `behind` entries."""
        self.note(f"snapshot {n} {behind}")
        if not self._up(n).keep_snapshot(behind):
            raise ScheduleError(f"node {n} has applied no compactable entry since its last snapshot")

    # -- running all nodes

    def pause(self, *nodes: int) -> None:
        """Pause `nodes`: `run_until_idle` and `pass_time` skip them, and deliver no messages to them."""
        self._paused.update(nodes)

    def resume(self, *nodes: int) -> None:
        """Resume `nodes` after `pause`."""
        self._paused.difference_update(nodes)

    def run_until_idle(self) -> None:
        """Let all running nodes do their work, and deliver all messages that are not held, until there is nothing left
        to do.
        """
        for _ in range(_MAX_ROUNDS):
            moved = False
            for n, node in self._nodes.items():
                if node.is_up and n not in self._paused and not node.is_idle():
                    self.handle(n)
                    moved = True
            arriving = [m for m in self.mailbox if m.to not in self._paused and not self.is_held(m)]
            for m in arriving:
                self.remove(m)
                self.arrive(m)
            if not moved and not arriving:
                return
        raise ScheduleError(f"no rest within {_MAX_ROUNDS} rounds; on its way: {self.mailbox[:10]}")

    # -- inspection

    def status(self, n: int) -> BasicStatus:
        """Return the basic status of node `n`."""
        return self._up(n).raw.basic_status()

    def leads(self, n: int) -> bool:
        """Return True if node `n` is running and considers itself the leader."""
        return self._nodes[n].is_up and self.status(n).soft_state.role is Role.StateLeader

    def leaders(self) -> list[int]:
        """Return the sorted IDs of the nodes that consider themselves leader. They may be in different terms."""
        return [n for n in self._nodes if self.leads(n)]

    def data(self, n: int) -> list[bytes]:
        """Return the data of the entries that node `n` has applied, without membership changes and empty entries."""
        applied = [self.checker.truth[index] for index in range(FIRST, self._nodes[n].applied + 1)]
        return [truth.data for truth in applied if truth.data and truth.type is ENTRY_NORMAL]

    def terms(self, n: int) -> list[int]:
        """Return the terms of the uncompacted entries of node `n` that have appeared in a Ready."""
        return list(self.checker.lives[n].mirror.terms)

    # -- the end of faults

    def converge(self, ticks: int = 200) -> None:
        """End all faults, and check that the cluster recovers: all members follow one leader (L1),
        all of them apply a new write (L2, L4), no joint configuration remains that should have been left (L3), and the
        leader replicates to all members (L5).

        The election may take `ticks` ticks, and the rest as many again. Raises Violation.
        """
        self.heal()
        self.release()
        self.resume(*self._nodes)
        self.restart(*(n for n, node in self._nodes.items() if not node.is_up))
        leader = self._await("L1", ticks, self._led)
        self.propose(leader, b"converged")
        self._await("L2", ticks, self._agreed)

    def _await(self, invariant: str, ticks: int, reached: Callable[[], int]) -> int:
        for _ in range(ticks):
            self.run_until_idle()
            if found := reached():
                return found
            self.pass_time(1, *oracle.members_of(self.checker.conf))
        with self._violation_filter:
            raise Violation(invariant, f"not within {ticks} ticks: {[self.status(n) for n in self._nodes]}")
        return 0

    def _led(self) -> int:
        """Return the ID of the leader that all members follow, or 0 if there is none."""
        shown = [self.status(n) for n in oracle.members_of(self.checker.conf)]
        leader = shown[0].soft_state.leader
        is_known = all(one.soft_state.leader == leader and one.term == shown[0].term for one in shown)
        return leader if is_known and leader in self._nodes and self.leads(leader) else 0

    def _agreed(self) -> int:
        leader, highest, conf = self._led(), self.checker.highest, self.checker.conf
        if not leader or conf.auto_leave or self.status(leader).last_index != highest:
            return 0
        state = self.checker.states[highest]
        equal = all(self._nodes[n].state == state for n in oracle.members_of(conf))
        flows = [one for n, one in self._nodes[leader].raw.status().progress.items() if n != leader]
        flowing = all(one.state is ProgressState.StateReplicate and not one.is_paused() for one in flows)
        return leader if equal and flowing else 0
