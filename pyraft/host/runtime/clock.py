"""Clock: gives ticks to the groups that are awake, no faster than the host can serve them.

                 no leader, and too many are awake
     at rest <─> awake ─────────────────────────> queued
                   ^─────────────────────────────────┘
                     there is room, or another node has won

A tick costs nothing for a group at rest (`pyraft.host.runtime.rest` decides which are). A queued group takes messages
and votes, and its requests time out, but it does not campaign. So thousands of groups that start, or lose their leader,
elect a few hundred at a time. Those that somebody waits for come first, and then those that this node should lead.
While the host has a backlog of groups to load, new groups are queued, and only those that somebody waits for leave the
queue. The others would slow down the loading with their heartbeats, and be at rest again before their first request.

Many awake groups get their tick in slices, and the event loop does what follows from one slice before the next. If such
a round takes longer than a tick, their cores get one tick for it all the same: on a host that is short of processor
time, heartbeats and election timeouts slow down alike. Nor does such a host begin the next round at once:
heartbeats would take the processor from the writes that elections, and requests, wait for.

Slices begin above 64 awake groups, and the queue above 256 or with a backlog.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from pyraft.host.base.figures import Figures
from pyraft.host.base.scope import Scope
from pyraft.host.base.turns import Turns
from pyraft.host.log.writer import LogWriter
from pyraft.host.replica.driver import Driver
from pyraft.host.runtime.complaints import Complaints
from pyraft.host.runtime.election_queue import ElectionQueue
from pyraft.host.runtime.lost_leaders import LostLeaders
from pyraft.host.runtime.placement import Placement
from pyraft.host.runtime.presence import Presence
from pyraft.host.runtime.rest import SILENT_TICKS, Rest
from pyraft.host.runtime.slowness import Slowness

_SLICE: Final = 64
"""Groups that get their tick at once."""
_TURNS_A_SLICE: Final = 4
"""Turns of the loop that the next slice waits for at most: a busy group must not keep ticks from the others."""
_CROWD: Final = 128
"""With more awake groups than this, they rest sooner."""
_MOST_AWAKE: Final = 256
"""Beyond so many awake groups, those without a leader are queued."""
_LEAST_ROOM: Final = 16
"""Groups that leave the queue in a round, or are woken by the host, however many are awake."""
_ELECTED_FACTOR: Final = 4
"""So many times `_MOST_AWAKE` groups may be awake while elections succeed: each needs some rounds to come to rest."""
_MOST_ROUND_TICKS: Final = 3
"""No pause makes a round begin later than so many ticks after the one before."""
_TRIAL_TIMEOUTS: Final = 6
"""Election timeouts after which a group that finds no leader makes way for those in the queue."""
_RARE_TICKS: Final = 5
"""The disk, and the requests of queued groups, are looked at once in so many ticks."""
_TURNS_TO_TAKE_MESSAGES: Final = 3
"""Turns of the loop from a socket that can be read to a message that was taken."""


class Clock:
    """The time of one host, and which of its groups get it."""

    def __init__(
        self,
        groups: Mapping[int, Driver],
        turns: Turns,
        log: LogWriter,
        *,
        presence: Presence,
        rest: Rest,
        lost_leaders: LostLeaders,
        placement: Placement,
        complaints: Complaints,
        slowness: Slowness,
        has_backlog: Callable[[], bool],
    ) -> None:
        """Look for open groups in `groups`, by number. `has_backlog` tells whether groups wait to be loaded."""
        self._groups = groups
        self._has_backlog = has_backlog
        self._turns = turns
        self._log = log
        self._presence = presence
        self._rest = rest
        self._lost_leaders = lost_leaders
        self._placement = placement
        self._complaints = complaints
        self._slowness = slowness
        self._now = 0
        """Ticks since the start."""
        self._due = 0.0
        """The loop's time at which the last one was due."""
        self._round_at = self._queue_at = 0
        self._pause_until = 0.0
        """The loop's time at which the last round of many slices has been over for as long as it took."""
        self._awake: dict[int, Driver] = {}
        self._queue = ElectionQueue()
        turns.watch(self._queue.note_events)
        self._ticked_at: dict[int, int] = {}
        """By awake group, the last tick that it has got."""
        self._trials: dict[int, int] = {}
        """By awake group without a leader, the rounds for which it may stay awake."""

    def add(self, number: int) -> None:
        """Give ticks to a group that was opened, or does not rest any more, or whose election another node awaits."""
        if self._queue.is_first(number):
            self._start_election(self._groups[number])
        elif number not in self._awake and number not in self._queue:
            self._wake(self._groups[number])

    def _wake(self, group: Driver) -> None:
        self._awake[group.group] = group
        self._ticked_at[group.group] = self._now

    def remove(self, number: int) -> None:
        """Give no more ticks to a group that rests, or is about to be closed."""
        for table in (self._awake, self._ticked_at, self._trials):
            table.pop(number, None)
        self._queue.remove(number)
        self._lost_leaders.forget(number)

    async def run(self, tick_seconds: float, figures: Figures, scope: Scope) -> None:
        """Pass time on, for ever; when the loop was held up, only after what came meanwhile."""
        loop = asyncio.get_running_loop()
        due = loop.time() + tick_seconds
        unfinished: asyncio.Task[None] | None = None
        while True:
            await asyncio.sleep(max(0.0, due - loop.time()))
            late = loop.time() - due
            figures.note_tick(late)
            ticks = 1 + int(late / tick_seconds)
            due += ticks * tick_seconds
            if ticks > 1:
                for _ in range(_TURNS_TO_TAKE_MESSAGES):
                    await asyncio.sleep(0)
            self._look_at_nodes(ticks)
            is_free = (unfinished is None or unfinished.done()) and not self._has_to_pause(ticks, tick_seconds)
            if is_free:
                self._let_in()
            self._now, self._due = self._now + ticks, due - tick_seconds
            if is_free and (left := self._begin_round()):
                unfinished = scope.spawn(self._finish_round(left))
            if (waited := self._now - self._queue_at) >= _RARE_TICKS:
                self._queue_at = self._now
                self._queue.on_ticks(waited)
                self._placement.watch_disk(self._awake.values())
            self._placement.on_ticks(ticks)

    def _look_at_nodes(self, ticks: int) -> None:
        self._presence.on_ticks(ticks)
        self._slowness.on_ticks(ticks)
        for id in self._presence.ended:
            self._lost_leaders.note_ended(id)
        for id in self._presence.changed:
            self._rest.note_node(id)
            for group in self._awake.values():  # an answer may have been lost with a connection from there
                group.note_loss(id)
        self._rest.tick()

    # -- rounds

    def _has_to_pause(self, ticks: int, tick_seconds: float) -> bool:
        """Return True if many groups are awake, and the host does not keep up with them."""
        if len(self._awake) <= _CROWD or self._now + ticks - self._round_at >= _MOST_ROUND_TICKS:
            return False
        return asyncio.get_running_loop().time() < self._pause_until or self._log.busy_seconds > tick_seconds / 2

    def _begin_round(self) -> list[int]:
        """Give the first slice of the awake groups their tick; return the others."""
        self._complaints.on_ticks(self._now - self._round_at, self._awake)
        self._round_at = self._now
        numbers = list(self._awake)
        for number in numbers[:_SLICE]:
            self._tick(number, len(numbers) > _SLICE)
        return numbers[_SLICE:]

    async def _finish_round(self, numbers: list[int]) -> None:
        loop, began = asyncio.get_running_loop(), self._due
        for start in range(0, len(numbers), _SLICE):
            for _ in range(_TURNS_A_SLICE):
                await asyncio.sleep(0)
                if not self._turns.is_due:
                    break
            for number in numbers[start : start + _SLICE]:
                self._tick(number, True)
        self._pause_until = 2 * loop.time() - began

    def _tick(self, number: int, is_sliced: bool) -> None:
        group = self._awake.get(number)
        if group is None or self._ticked_at[number] == self._now:  # it has gone to rest meanwhile
            return
        leader = group.leader
        if leader and not self._lost_leaders.is_vacant(number, group):
            self._trials.pop(number, None)
        elif self._makes_way(number, group):
            return
        ticks, self._ticked_at[number] = self._now - self._ticked_at[number], self._now
        if leader == group.id:
            self._placement.watch(number, group)
        if not self._rest.try_to_rest(number, group, len(self._awake) + len(self._queue) > _CROWD):
            if self._slowness.congested:
                has_closed = self._presence.has_closed
                congested = [id for id in self._slowness.congested if not has_closed(number, id)]
                if group.elections.note_congested(ticks, congested):
                    group.requests.retries.note_congestion()
            group.tick(ticks, self._due, is_sliced)
            self._lost_leaders.after_tick(number, group)

    # -- the queue

    def _makes_way(self, number: int, group: Driver) -> bool:
        """Queue a group without a leader, and return True, if it has to make way for others."""
        trial = self._trials.get(number)
        has_room = len(self._awake) <= _MOST_AWAKE
        is_crowded = not has_room or len(self._queue) or self._has_backlog()
        if trial is None and (has_room if group.leadership.has_had_leader else not is_crowded):
            trial = _TRIAL_TIMEOUTS * group.options.election_ticks
        if trial or not is_crowded or group.elections.has_leases:  # promises have to end, or it could not vote
            self._trials[number] = max(0, (trial or 0) - 1)
            return False
        is_new = self._trials.pop(number, None) is None
        self._queue.add(group, is_new and self._lost_leaders.first(group) == group.id)
        del self._awake[number], self._ticked_at[number]
        return True

    def _let_in(self) -> None:
        """Give ticks to the queued groups that have a leader, and to as many others as there is room for."""
        for group in self._queue.take_led():
            self._wake(group)
        for group in self._queue.next(self._room_for_elections(), self._has_backlog()):
            self._start_election(group)
            if (first := self._lost_leaders.first(group)) not in (0, group.id):
                self._rest.wake_at(first, group.group)  # or the node whose queue moves faster would win all groups
        for number in self._rest.overdue(self._room()):
            self._rest.wake(number)
            if self._groups[number].leader != self._groups[number].id:  # it has not heard its leader for so long
                self._ticked_at[number] -= SILENT_TICKS

    def _room(self) -> int:
        return max(_LEAST_ROOM, _MOST_AWAKE - len(self._awake))

    def _room_for_elections(self) -> int:
        """Return how many groups may leave the queue. Half of `_MOST_AWAKE` may elect beside those that have won."""
        electing = sum(not self._awake[number].leader for number in self._trials)
        return max(self._room(), min(_MOST_AWAKE // 2 - electing, _ELECTED_FACTOR * _MOST_AWAKE - len(self._awake)))

    def _start_election(self, group: Driver) -> None:
        self._queue.remove(group.group)
        self._wake(group)
        self._trials[group.group] = _TRIAL_TIMEOUTS * group.options.election_ticks
        if not group.leader:
            self._lost_leaders.begin(group.group, group)
