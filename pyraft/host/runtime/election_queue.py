"""The queue of leaderless groups that wait for their turn to campaign (`pyraft.host.runtime.clock`).

They get no ticks, but handle messages and vote, and their requests time out. Only groups with new events are checked,
so the cost of a tick does not grow with the queue.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice

from pyraft.host.replica.driver import Driver


class ElectionQueue:
    """Orders leaderless groups: those with waiting callers first, then those where this node is first to campaign."""

    def __init__(self) -> None:
        self._first: dict[int, Driver] = {}
        self._later: dict[int, Driver] = {}
        self._touched: dict[int, Driver] = {}
        """Queued groups with new events, which may now have a leader or callers."""
        self._awaited_first: dict[int, Driver] = {}
        """The groups in `_first` that had waiting callers at the last check."""
        self._awaited_later: dict[int, Driver] = {}

    def __len__(self) -> int:
        return len(self._first) + len(self._later)

    def __contains__(self, number: int) -> bool:
        return number in self._first or number in self._later

    def add(self, group: Driver, is_first: bool) -> None:
        """Queue a group. `is_first` says whether this node is first in line to campaign in it."""
        (self._first if is_first else self._later)[group.group] = group
        self._touched[group.group] = group

    def remove(self, number: int) -> None:
        """Take a group out, if it is queued."""
        for table in (self._first, self._later, self._touched, self._awaited_first, self._awaited_later):
            table.pop(number, None)

    def is_first(self, number: int) -> bool:
        """Return True if a group is queued, and this node is the first to campaign in it."""
        return number in self._first

    def note_events(self, groups: Iterable[object]) -> None:
        """Mark the queued groups among `groups` as having new events."""
        if self._first or self._later:
            for group in groups:
                if isinstance(group, Driver) and group.group in self:
                    self._touched[group.group] = group

    def on_ticks(self, ticks: int) -> None:
        """Advance the timeouts of the queued groups' pending requests and reads by `ticks`."""
        for awaited in (self._awaited_first, self._awaited_later):
            for number, group in list(awaited.items()):
                if group.requests.has_callers:
                    group.requests.time_out(ticks)
                else:
                    del awaited[number]

    def take_led(self) -> list[Driver]:
        """Check the groups with new events. Dequeue and return those that now have a leader."""
        touched, self._touched, led = self._touched, {}, []
        for number, group in touched.items():
            if group.leader:
                self.remove(number)
                led.append(group)
            elif group.requests.has_callers:
                (self._awaited_first if number in self._first else self._awaited_later)[number] = group
        return led

    def next(self, most: int, only_awaited: bool) -> list[Driver]:
        """Return up to `most` groups whose turn it is, and leave them queued."""
        tables = [self._awaited_first, self._awaited_later]
        if not only_awaited:
            tables += [self._first, self._later]
        groups = dict(islice(chain.from_iterable(table.items() for table in tables), 2 * most))
        return list(groups.values())[:most]
