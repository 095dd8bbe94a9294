"""HostLevels: what each node announces of its whole process, and not of one group.

These are announcements (`pyraft.host.base.announcements`) for the group HOST, which does not exist. So a drain takes
one note, however many groups there are.
"""

from __future__ import annotations

import re
from typing import Final

from pyraft import __version__
from pyraft.host.base.announcements import DRAINING, HOST, QUORUM_READS, RELEASE, SLOW_DISK, Announcements

_OWN_RELEASE: Final = int("".join(part.zfill(3) for part in re.findall(r"\d+", __version__)[:3]))


class HostLevels:
    """The nodes that announce each level, this one among them."""

    def __init__(self, node: int, announcements: Announcements) -> None:
        self.draining: frozenset[int] = frozenset()
        self.with_slow_disk: frozenset[int] = frozenset()
        self._own: dict[str, int] = {RELEASE: _OWN_RELEASE, QUORUM_READS: 1}
        self._node = node
        self._announcements = announcements

    def announce(self, name: str, holds: bool) -> None:
        """Announce a level of this node, or withdraw it."""
        self._own = {key: level for key, level in {**self._own, name: int(holds)}.items() if level}
        if self._own != self._announcements.of(HOST, self._node):
            self._announcements.announce(HOST, self._own)

    def release_of(self, id: int) -> str:
        """As `Host.release_of`."""
        levels = self._announcements.of(HOST, id)
        if number := levels.get(RELEASE):
            return f"{number // 1_000_000}.{number // 1000 % 1000}.{number % 1000}"
        return "0.3" if levels else ""  # the only release that announces other levels and not this one

    def note_change(self) -> None:
        """Take note that some node announces something else."""
        levels = self._announcements.of_all(HOST)
        self.draining = frozenset(id for id, one in levels.items() if DRAINING in one)
        self.with_slow_disk = frozenset(id for id, one in levels.items() if SLOW_DISK in one)
