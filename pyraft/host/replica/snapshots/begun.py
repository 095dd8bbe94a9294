"""BegunSnapshots: what followers have received in part is kept for them for a while, so that they can have the rest.

Without this, a leader under load would have a newer snapshot whenever a follower comes back, and nothing of the old one
would count. The log keeps what follows the snapshot, within `GroupOptions.slow_follower_bytes`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from pyraft.host.snapshots.store import SnapshotReader

KEPT_TICKS: Final = 600
"""A follower that is away for longer begins anew."""
_ATTEMPTS: Final = 30
"""A follower that has not taken it by then gets another: it may have a reason."""


@dataclass(slots=True)
class _Begun:
    reader: SnapshotReader
    attempts: int = 0
    ticks: int = 0
    is_sending: bool = True


class BegunSnapshots:
    """By follower, the snapshot that was sent to it last and has not arrived."""

    def __init__(self) -> None:
        self._begun: dict[int, _Begun] = {}

    def __len__(self) -> int:
        return len(self._begun)

    def add(self, to: int, reader: SnapshotReader) -> None:
        """Keep `reader` for follower `to`, in place of the one before."""
        self.end(to)
        self._begun[to] = _Begun(reader)

    def find(self, to: int, first_index: int) -> SnapshotReader | None:
        """Return what `to` shall go on with; None if there is nothing, or the log, which begins at `first_index`, does
        not reach back to it.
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
        """Take note of what became of the last attempt."""
        if ok:
            self.end(to)
        elif to in self._begun:
            self._begun[to].is_sending = False

    def needed_from(self, applied: int) -> int:
        """Return the lowest index that follows one of them; the one after `applied` if there are none."""
        return min((one.reader.manifest.metadata.index + 1 for one in self._begun.values()), default=applied + 1)

    def on_ticks(self, ticks: int) -> None:
        """Time passed: forget those who do not come back."""
        for to, begun in list(self._begun.items()):
            begun.ticks += 0 if begun.is_sending else ticks
            if begun.ticks > KEPT_TICKS:
                self.end(to)

    def end(self, to: int) -> None:
        """Forget what was for `to`: it has arrived, or is of no use."""
        begun = self._begun.pop(to, None)
        if begun is not None:
            begun.reader.close()

    def clear(self) -> None:
        """Forget all."""
        for to in list(self._begun):
            self.end(to)
