"""Keeps a snapshot that a follower has partly received, so that its transfer can resume.

Otherwise a busy leader would have a newer snapshot whenever the follower returns, and the transfer would restart. The
log keeps the entries after the snapshot, within `GroupOptions.slow_follower_bytes`.
"""

from __future__ import annotations

from typing import Final

from pyraft.host.snapshots.store import SnapshotReader

KEPT_TICKS: Final = 600
"""Ticks for which a partly sent snapshot is kept. A follower that is away for longer starts over."""
_ATTEMPTS: Final = 30
"""Attempts after which a follower is sent another snapshot, in case it cannot accept this one."""


class _Begun:
    def __init__(self, reader: SnapshotReader) -> None:
        self.reader = reader
        self.attempts = 0
        self.ticks = 0
        self.is_sending = True


class BegunSnapshots:
    """By follower, the last snapshot whose transfer started but has not completed."""

    def __init__(self) -> None:
        self._begun: dict[int, _Begun] = {}

    def __len__(self) -> int:
        return len(self._begun)

    def add(self, to: int, reader: SnapshotReader) -> None:
        """Keep `reader` for follower `to`, replacing any earlier snapshot."""
        self.end(to)
        self._begun[to] = _Begun(reader)

    def find(self, to: int, first_index: int) -> SnapshotReader | None:
        """Return the snapshot that follower `to` can resume, or None.

        The snapshot is dropped after too many attempts, or if the log, which starts at `first_index`, no longer
        connects to it.
        """
        begun = self._begun.get(to)
        if begun is None:
            return None
        begun.attempts += 1
        if begun.attempts > _ATTEMPTS or begun.reader.manifest.metadata.index < first_index - 1:
            self.end(to)
            return None
        begun.ticks, begun.is_sending = 0, True
        return begun.reader

    def report(self, to: int, ok: bool) -> None:
        """Record whether the last transfer to follower `to` succeeded."""
        if ok:
            self.end(to)
        elif to in self._begun:
            self._begun[to].is_sending = False

    def needed_from(self, applied: int) -> int:
        """Return the first log index after the oldest kept snapshot, or `applied + 1` if none is kept."""
        return min((one.reader.manifest.metadata.index + 1 for one in self._begun.values()), default=applied + 1)

    def on_ticks(self, ticks: int) -> None:
        """Advance by `ticks`, and drop the snapshots of followers that have been away too long."""
        for to, begun in list(self._begun.items()):
            begun.ticks += 0 if begun.is_sending else ticks
            if begun.ticks > KEPT_TICKS:
                self.end(to)

    def end(self, to: int) -> None:
        """Drop the snapshot kept for follower `to`, because it has arrived or is no longer useful."""
        begun = self._begun.pop(to, None)
        if begun is not None:
            begun.reader.close()

    def clear(self) -> None:
        """Drop all kept snapshots."""
        for to in list(self._begun):
            self.end(to)
