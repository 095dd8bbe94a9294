"""GroupTable: the groups of a host, from the call that opens one until its shutdown has ended.

A name has at most one entry, and the entry stays as long as a task or a thread works for the group. So two drivers
never share a log, and nobody loads a state that is still being saved or deleted, whichever caller was cancelled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Generic, TypeVar

from pyraft.host.base.arguments import check_type
from pyraft.host.base.lifecycle import Lifecycle, Phase
from pyraft.host.base.scope import Scope
from pyraft.host.errors import GroupBusyError, GroupError
from pyraft.host.identity import group_number
from pyraft.host.replica.driver import Driver
from pyraft.host.runtime.repair import Repair

H = TypeVar("H")

_BUSY = (Phase.LOADING, Phase.CLOSING)


@dataclass(slots=True)
class Entry(Generic[H]):
    """One group. `handle`: what the application gets for it; None until it is loaded."""

    number: int
    name: str
    life: Lifecycle
    handle: H | None = None
    repair: Repair | None = None
    """Set while it waits for another member's state."""

    def begin_repair(self) -> Repair:
        """Take note that the state is lost here."""
        self.repair = Repair()
        return self.repair


class GroupTable(Generic[H]):
    """The groups of one host, by number."""

    def __init__(self, make_scope: Callable[[], Scope], leaving: Callable[[int], None]) -> None:
        """`leaving` is called with the number of a group that has stopped, just before it leaves `running`."""
        self.running: dict[int, Driver] = {}
        """The groups that get messages and ticks: those that replay or serve. Only the table changes it."""
        self._entries: dict[int, Entry[H]] = {}
        self._make_scope = make_scope
        self._leaving = leaving

    def __iter__(self) -> Iterator[Entry[H]]:
        return iter(list(self._entries.values()))

    def __getitem__(self, number: int) -> Entry[H]:
        return self._entries[number]

    def handles(self) -> dict[str, H]:
        """Return the open groups by name. One that has failed is open until it is closed."""
        return {one.name: one.handle for one in self if one.handle is not None and one.life.phase not in _BUSY}

    def find(self, name: str) -> Entry[H] | None:
        """Return the entry of an open group, or None. Raises GroupBusyError if it is loading or closing."""
        check_type("name", name, str, "the name of a group")
        entry = self._entries.get(group_number(name))
        if entry is not None and entry.life.phase in _BUSY:
            raise GroupBusyError(f"group {name} is being opened, closed or destroyed; wait for the end of that")
        return entry

    def find_to_close(self, name: str) -> Entry[H] | None:
        """As `find`; but a group that waits for a repair is returned, because that may never end."""
        check_type("name", name, str, "the name of a group")
        entry = self._entries.get(group_number(name))
        return entry if entry is not None and entry.repair is not None and not entry.life.reason else self.find(name)

    def note_removal(self, number: int, sender: int) -> None:
        """Take the word of node `sender` that this node was removed from a group."""
        if (driver := self.running.get(number)) is not None:
            if sender in driver.members.ids:
                driver.membership.note_removal()
        elif (entry := self._entries.get(number)) is not None and entry.repair is not None:
            entry.repair.note_removal(sender)

    def add(self, name: str) -> Entry[H]:
        """Make an entry in the phase LOADING. Raises GroupError if the name has one."""
        if (known := self.find(name)) is not None:
            failed = "; it has failed, so close it first" if known.life.phase is Phase.FAILED else ""
            raise GroupError(f"group {name} is open already{failed}") from known.life.cause
        entry: Entry[H] = Entry(group_number(name), name, Lifecycle(f"group {name}", self._make_scope()))
        self._entries[entry.number] = entry
        entry.life.on_closed(partial(self._remove, entry.number))
        return entry

    def run(self, entry: Entry[H], driver: Driver, handle: H) -> None:
        """Give a group that is loaded its messages and ticks, until it stops."""
        entry.handle, entry.repair = handle, None
        if not entry.life.reason:
            self.running[entry.number] = driver
            entry.life.on_stop(partial(self._stop, entry.number))

    async def wait_closed(self) -> None:
        """Wait until all groups, which are closing, are closed. Then raise the first error of any, except a GroupError:
        that answers somebody's `destroy_group`.
        """
        ended = await asyncio.gather(*(entry.life.wait_closed() for entry in self), return_exceptions=True)
        if errors := [one for one in ended if isinstance(one, BaseException) and not isinstance(one, GroupError)]:
            raise errors[0]

    def _stop(self, number: int) -> None:
        self._leaving(number)
        del self.running[number]

    def _remove(self, number: int) -> None:
        del self._entries[number]
