"""Presence: which other nodes are there, as of the last tick.

It looks at each node once a tick, so that nobody has to ask the transport for each group.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from pyraft.host.base.announcements import HOST, Announcements
from pyraft.host.net.transport import PeerStatus


class _Seen(NamedTuple):
    connected: bool
    heard: bool
    process: int


_NEVER = _Seen(False, False, 0)


class Presence:
    """The connections and processes of the other nodes."""

    def __init__(
        self,
        peers: Callable[[], Mapping[int, PeerStatus]],
        process_of: Callable[[int], int],
        announcements: Announcements,
    ) -> None:
        """`process_of` returns the number of the process that runs as a node; 0 if none does, or none is known."""
        self.changed: list[int] = []
        """The nodes whose connections or process were different at the tick before."""
        self.ended: list[int] = []
        """Those of them whose process has ended: nobody listens there, or the next process does."""
        self._peers = peers
        self._process_of = process_of
        self._announcements = announcements
        self._seen: dict[int, _Seen] = {}
        self._steady: dict[int, int] = {}
        """By node, the ticks since it last changed."""

    def on_ticks(self, ticks: int) -> None:
        """Time passed: look at the nodes."""
        before = self._seen
        self._seen = {id: _Seen(one.connected, one.heard, self._process_of(id)) for id, one in self._peers().items()}
        self.changed = [id for id, seen in self._seen.items() if seen != before.get(id)]
        self.ended = [id for id in self.changed if before.get(id, _NEVER).process not in (0, self._seen[id].process)]
        self._steady = {id: 0 if id in self.changed else self._steady[id] + ticks for id in self._seen}

    def is_connected(self, id: int) -> bool:
        """Return True if this node can send to node `id`."""
        return self._seen.get(id, _NEVER).connected

    def is_absent(self, group: int, id: int) -> bool:
        """Return True if node `id` is not connected, or is known not to have `group` open."""
        return not self.is_connected(id) or self.has_closed(group, id)

    def has_closed(self, group: int, id: int) -> bool:
        """Return True if node `id` is heard, and known not to have `group` open."""
        announced = self._announcements.of
        return self._seen.get(id, _NEVER).heard and bool(announced(HOST, id)) and not announced(group, id)

    def steady_ticks(self, id: int) -> int:
        """Return for how long the process and the connections of node `id` have been the same."""
        return self._steady.get(id, 0)
