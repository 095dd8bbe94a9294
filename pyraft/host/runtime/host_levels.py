"""HostLevels: what each node announces of its whole process, and not of one group.

These are announcements (`pyraft.host.replica.announcements`) for the group HOST, which does not exist. So a drain takes
one note, however many groups there are.
"""

from __future__ import annotations

from pyraft.host.replica.announcements import DRAINING, HOST, PRIORITIES, SLOW_DISK, Announcements


class HostLevels:
    """The nodes that announce each level, this one among them."""

    def __init__(self, node: int, announcements: Announcements) -> None:
        self.with_priorities: frozenset[int] = frozenset()
        self.draining: frozenset[int] = frozenset()
        self.with_slow_disk: frozenset[int] = frozenset()
        self._own: dict[str, int] = {}
        self._node = node
        self._announcements = announcements

    def announce(self, name: str, holds: bool) -> None:
        """Announce a level of this node, or withdraw it."""
        self._own = {key: 1 for key, level in {**self._own, name: holds}.items() if level}
        if self._own != self._announcements.of(HOST, self._node):
            self._announcements.announce(HOST, self._own)

    def note_change(self) -> None:
        """Take note that some node announces something else."""
        levels = self._announcements.of_all(HOST)
        self.with_priorities = frozenset(id for id, one in levels.items() if PRIORITIES in one)
        self.draining = frozenset(id for id, one in levels.items() if DRAINING in one)
        self.with_slow_disk = frozenset(id for id, one in levels.items() if SLOW_DISK in one)
