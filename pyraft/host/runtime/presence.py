"""Which other nodes are reachable, as of the last tick.

Each node is checked once per tick, so that the groups need not each query the transport.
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
        """Set up. `process_of(id)` returns the nonce of a node's process; 0 if it is down or unknown."""
        self.changed: list[int] = []
        """The nodes whose connections or process changed in the last tick."""
        self.ended: list[int] = []
        """The nodes whose process ended in the last tick: nothing listens at the address, or a new process does."""
        self._peers = peers
        self._process_of = process_of
        self._announcements = announcements
        self._seen: dict[int, _Seen] = {}
        self._steady: dict[int, int] = {}
        """By node, the ticks since its connections or process last changed."""

    def on_ticks(self, ticks: int) -> None:
        """Advance by `ticks`, and sample the state of each node."""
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
        """Return True if node `id` can send to this node, and is known not to have `group` open."""
        announced = self._announcements.of
        return self._seen.get(id, _NEVER).heard and bool(announced(HOST, id)) and not announced(group, id)

    def steady_ticks(self, id: int) -> int:
        """Return the ticks for which the process and connections of node `id` have been unchanged."""
        return self._steady.get(id, 0)
