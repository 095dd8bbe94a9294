"""ElectionQueue: the groups without a leader that wait for their turn to campaign (`pyraft.host.runtime.clock`).

They get no ticks, but take messages and vote, and their requests time out. Only those to which something has happened
are looked at, so a tick does not cost by the length of the queue.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice

from pyraft.host.replica.driver import Driver


class ElectionQueue:
    """First come the groups that somebody waits for; among equals, those in which this node campaigns first."""

    def __init__(self) -> None:
        self._first: dict[int, Driver] = {}
        self._later: dict[int, Driver] = {}
        self._touched: dict[int, Driver] = {}
        """Those that may have a leader by now, or callers."""
        self._awaited_first: dict[int, Driver] = {}
        """Those of `_first` that had callers at the last look."""
        self._awaited_later: dict[int, Driver] = {}

    def __len__(self) -> int:
        return len(self._first) + len(self._later)

    def __contains__(self, number: int) -> bool:
        return number in self._first or number in self._later

    def add(self, group: Driver, is_first: bool) -> None:
        """Queue a group. `is_first`: this node is the first to campaign in it."""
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
        """Take note that something has happened to these groups, queued or not."""
        if self._first or self._later:
            for group in groups:
                if isinstance(group, Driver) and group.group in self:
                    self._touched[group.group] = group

    def on_ticks(self, ticks: int) -> None:
        """Time passed for the requests and reads that wait."""
        for awaited in (self._awaited_first, self._awaited_later):
            for number, group in list(awaited.items()):
                if group.requests.has_callers:
                    group.requests.time_out(ticks)
                else:
                    del awaited[number]

    def take_led(self) -> list[Driver]:
        """Look at the groups to which something has happened; take out those that have got a leader."""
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
