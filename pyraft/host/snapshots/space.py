"""Space: how much room a node needs on its disk, and when a group makes a snapshot early to save some.

A node needs room for its largest snapshot once more, and for each log to grow until a snapshot frees more than it
takes. The last snapshots stand for the next ones. There is no timer: the disk is asked when somebody wants a report,
and on the ticks of a group whose log is long enough. So a resting group costs nothing.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from pyraft.host.snapshots.files import PLENTY, Files

BASE_BYTES: Final = 64 << 20
"""Needed however small the state is: for the log up to the first snapshot, and for that snapshot."""
LEAST_FREED_BYTES: Final = 1 << 20
"""No snapshot is made early for less: logs give up their space in pieces of about this size."""
_FRESH_SECONDS: Final = 0.05
"""The groups of a node share a measurement for so long."""


@dataclass(frozen=True, slots=True)
class DiskSpace:
    """The bytes that are free on a node's disk, and those that should be."""

    free: int
    needed: int

    @property
    def is_low(self) -> bool:
        """True if less is free than should be."""
        return self.free < self.needed

    @property
    def problem(self) -> str:
        """What to tell the operator; empty unless space is low."""
        if not self.is_low:
            return ""
        return (
            f"its disk has {self.free // 2**20} MiB of free space, and its log and snapshots need "
            f"{math.ceil(self.needed / 2**20)} MiB: enlarge the volume, or delete other files on it"
        )


def is_worth_making(size: int, freed: int) -> bool:
    """Return True if `freed` bytes of log pay for a snapshot of `size`, even if the state has grown by half."""
    return freed >= LEAST_FREED_BYTES and 2 * freed > 3 * size


class Space:
    """The disk space of one node. Other threads than that of the event loop may call `measure` and `was_low`."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._sizes: dict[int, int] = {}
        """By open group, the size of its last snapshot."""
        self._early_group: int | None = None
        """The group that makes a snapshot early. Two at a time would count on the same free bytes."""
        self._measured: DiskSpace | None = None
        self._measured_at = -math.inf

    def was_low(self) -> bool:
        """Return True if space was low when a group last asked for an early snapshot."""
        measured = self._measured
        return measured is not None and measured.is_low

    def note_size(self, group: int, size: int) -> None:
        """Take the size of a group's last snapshot."""
        self._sizes[group] = size

    def forget(self, group: int) -> None:
        """Count a closed group no longer."""
        self._sizes.pop(group, None)
        self.end_early(group)

    def measure(self) -> DiskSpace | None:
        """Ask the disk. Return None if there is none, or if it does not tell."""
        try:
            free = self._files.free()
        except OSError:
            return None
        if free >= PLENTY:
            return None
        sizes = list(self._sizes.values())
        return DiskSpace(free, BASE_BYTES + max(sizes, default=0) + 2 * sum(sizes))

    def begin_early(self, group: int, size: int, freed: int, now: float) -> int:
        """Decide on an early snapshot of about `size` bytes, which frees `freed` bytes of log.

        Return the most bytes that it may take, or 0 if it is not to be made. Otherwise `end_early` has to follow.
        """
        if self._early_group is not None or not is_worth_making(size, freed):
            return 0
        if now - self._measured_at >= _FRESH_SECONDS:
            self._measured = self.measure()
            self._measured_at = now
        if self._measured is None or not self._measured.is_low:
            return 0
        room = self._measured.free * 3 // 4  # The log goes on growing meanwhile.
        if room <= size:
            return 0
        self._early_group = group
        return min(room, freed)

    def end_early(self, group: int) -> None:
        """Let another group make a snapshot early, if this one was doing so."""
        if self._early_group == group:
            self._early_group = None
            self._measured_at = -math.inf
