"""Checks how late a key may expire, a job's run (turn) may begin, or a dead holder's lock may be released.

    allowed = the duration on the slowest clock + half a second + a few one-way network delays + excused time

Time is excused while no leader has a working quorum. A member is not working while it is down, paused, disconnected
from the leader, or has a slow link or disk, nor for the next few ticks and network delays, in which it catches up.
A leader that is stopping has ended its clock, so its hand-over is excused. Faults in a minority excuse nothing.

At protocol version 1, and while more leases are due than one clock update (step) handles, the commit time of each clock
update is excused. If all members are gone at once, as in a restore, the time since the last clock update is unknown,
and the lease timers restart.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from pyraft.service import Change, Held, Node, Turn
from pyraft.service.store.state import StoreState
from rafttest.virtual.process import Process
from tests.simulators.service.cluster import SimulatedCluster
from tests.simulators.service.invariants import Checker, running_process, virtual_loop
from tests.simulators.service.options import Options

_SPARE_SECONDS: Final = 0.5
_LEASE_HOPS: Final = 8
"""One-way delays allowed for a lease: two round trips to start, and two to end (a pending clock update and the
next).
"""
_TURN_HOPS: Final = _LEASE_HOPS + 4
"""One-way delays allowed for a job's run: the leader also requests the job's lock, and claims the turn."""
_STEP_HOPS: Final = 2
_RECOVERY_TICKS: Final = 3
_RECOVERY_HOPS: Final = 6
_RETRY_SECONDS: Final = 1.0
"""The delay before a job retries a failed claim."""


@dataclass(slots=True, eq=False)
class _Deadline:
    """An event that is due `length` seconds after the time `begin`."""

    invariant: str
    what: str
    point: str
    """The coverage point to count if the event happens without any excused time."""
    is_over: Callable[[StoreState], bool]
    begin: float
    length: float
    ways: int
    way: float
    """The longest one-way delay since `begin`, in seconds."""
    excused: float = 0.0


class Deadlines:
    """Tracks pending deadlines, and checks them against the leader's state twice per tick."""

    def __init__(self, checker: Checker, options: Options) -> None:
        self.latency = options.latency
        """The network's one-way latency in seconds at the last poll."""
        self._checker = checker
        self._options = options
        self._latencies: deque[tuple[float, float]] = deque()
        """For each recent poll, the time by which messages sent then have arrived, and the latency at that poll."""
        self._way = 0.0
        """The maximum seconds from a request on one machine to its effect on another machine's disk."""
        self._leases: list[_Deadline] = []
        self._turns: dict[str, tuple[_Deadline, float, Held, Process]] = {}
        """For each job: the deadline of its next run, its period, and the lock and the process of its last run."""
        self._running: list[Node] = []
        """The members that were up at the last poll."""
        self._recovered_at: dict[tuple[Node, int], float] = {}
        """For each (working member, term), the time from which the member counts towards a quorum."""
        self._steps: int | None = None
        """The number of clock updates at the last poll, or None if the commit time of later updates is not excused."""
        self._dead: set[int] = set()
        """The lock tokens of dead holders for which a release deadline has been set."""

    def note_key(self, write: Change, ttl: float) -> None:
        """Set the expiry deadline of a key whose write with a TTL has just returned."""

        def is_over(state: StoreState) -> bool:
            return state.keys.revision_of(write.key.encode()) != write.revision

        what = f"the expiry of {write.key} (revision {write.revision}, ttl {ttl:g} s)"
        point = "long leases timed" if ttl == self._options.long_lease else ""
        self._leases.append(_Deadline("P10", what, point, is_over, virtual_loop().now, ttl, _LEASE_HOPS, self._way))

    def note_turn(self, turn: Turn, every: float) -> None:
        """Set the deadline for a job's next run. The current process, a leader, has just begun `turn`."""
        name = turn.lock.name
        if name in self._turns and not self._turns[name][0].excused:
            self._checker.note(f"timed {name}", "turns timed")
        what = f"turn {turn.number + 1} of {name} (every {every:g} s)"
        deadline = _Deadline("P11", what, "", lambda _: False, virtual_loop().now, every, _TURN_HOPS, self._way)
        self._turns[name] = (deadline, every, turn.lock, running_process())

    def _note_death(self, held: Held) -> None:
        def is_over(state: StoreState) -> bool:
            return held.token not in state.queues.get(held.name, ())

        self._dead.add(held.token)
        what, ttl = f"the release of {held.name} (token {held.token}, whose holder is dead)", self._options.ttl
        now = virtual_loop().now
        self._leases.append(_Deadline("P12", what, "dead holders timed", is_over, now, ttl, _LEASE_HOPS, self._way))

    async def enforce(self, cluster: SimulatedCluster) -> None:
        """Report every missed deadline as a violation, until cancelled."""
        tick = self._options.tick
        while True:
            await asyncio.sleep(tick / 2)
            self._note_latency(cluster.latency)
            for held, process in self._checker.holders.values():
                if held.until and not process.is_alive and held.token not in self._dead:
                    self._note_death(held)
            self._note_running([one.node for one in cluster.members if one.is_up])
            working = [one.node for one in cluster.working_members()]
            self._note_working(working)
            if working and self._has_quorum(working[0]):
                self._put_off_turns(is_excused=False)
                self._excuse(self._count_costly_steps(working[0]) * _STEP_HOPS * self._way)
                self._check(working[0].state(StoreState), is_member_away=len(working) < len(cluster.members))
            else:
                self._put_off_turns(is_excused=True)
                self._excuse(tick / 2)
                self._steps = None

    def _note_working(self, working: list[Node]) -> None:
        soonest = virtual_loop().now + _RECOVERY_TICKS * self._options.tick + _RECOVERY_HOPS * self._way
        keys = [(node, node.group.term) for node in working]
        self._recovered_at = {key: self._recovered_at.get(key, soonest) for key in keys}

    def _has_quorum(self, leader: Node) -> bool:
        recovered = {node.id for (node, _), at in self._recovered_at.items() if at <= virtual_loop().now}
        conf_state = leader.group.members.conf_state
        halves = (conf_state.voters, conf_state.voters_outgoing)
        return all(2 * len(recovered.intersection(voters)) > len(voters) for voters in halves if voters)

    def _count_costly_steps(self, leader: Node) -> int:
        """Return the number of clock updates since the last poll whose commit time may have extended leases."""
        state = leader.state(StoreState)
        steps = 0 if self._steps is None else state.leases.steps - self._steps
        is_behind = state.leases.is_behind() or state.holds.is_behind()
        if is_behind and leader.level > 1:
            self._checker.note("behind", "steps that left leases to the next")
        self._steps = state.leases.steps if is_behind or leader.level == 1 else None
        return steps

    def _excuse(self, seconds: float) -> None:
        for deadline in self._all():
            deadline.way = max(deadline.way, self._way)
            deadline.excused += seconds

    def _all(self) -> list[_Deadline]:
        return self._leases + [deadline for deadline, *_ in self._turns.values()]

    def _note_latency(self, latency: float) -> None:
        """Update the maximum one-way delay. Connections are FIFO, so a high latency counts until its messages
        arrive.
        """
        now = virtual_loop().now
        self.latency = latency
        self._latencies.append((now + latency + self._options.tick, latency))
        while self._latencies[0][0] < now:
            self._latencies.popleft()
        self._way = max(one for _, one in self._latencies) + 2 * self._options.thread_seconds

    def _note_running(self, running: list[Node]) -> None:
        if not any(node in self._running for node in running):
            for deadline in self._leases:
                deadline.begin, deadline.excused = virtual_loop().now, 0.0
        self._running = running

    def _put_off_turns(self, is_excused: bool) -> None:
        """Extend the deadlines of job runs that have a valid reason to wait.

        A run waits for the previous run to end. After a fault, or if the network is too slow for the TTL of the job's
        lock, it may also wait for a token or a claim whose response was lost.
        """
        now, ttl = virtual_loop().now, self._options.ttl
        for deadline, every, held, process in self._turns.values():
            if is_excused or ttl < _LEASE_HOPS * self._way:
                deadline.begin, deadline.length = now, max(every, ttl) + _RETRY_SECONDS
                deadline.excused = self._options.tick / 2
            elif held.until and process.is_alive:
                deadline.length = max(deadline.length, now - deadline.begin + self._options.tick / 2)

    def _check(self, state: StoreState, is_member_away: bool) -> None:
        now, checker = virtual_loop().now, self._checker
        for deadline in self._all():
            if deadline.is_over(state):
                self._leases.remove(deadline)
                if deadline.point and not deadline.excused:
                    checker.note(f"timed {deadline.invariant}", deadline.point)
                if is_member_away and not deadline.excused:
                    checker.note(f"timed {deadline.invariant}", "leases timed while a member is away")
                continue
            late = now - deadline.begin - deadline.length / (1 - checker.drift) - deadline.excused
            if late > (allowed := _SPARE_SECONDS + deadline.ways * deadline.way):
                beyond = f"beyond {deadline.excused:.2f} s that are excused; {allowed:.2f} s are allowed"
                checker.report(deadline.invariant, f"{deadline.what} is {late:.2f} s late, {beyond}")
