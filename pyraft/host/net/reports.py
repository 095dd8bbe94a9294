"""Reports the outcome of sent messages to the host, never from within a call that the host made."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable

from pyraft.net.refusal import Refusal


class Reports:
    """Collects reports and delivers them in the next loop iteration. Losses are merged per group and peer."""

    def __init__(
        self,
        unreachable: Callable[[int, int], None],
        snapshot_done: Callable[[int, int, bool], None],
        group_refused: Callable[[int, int, int, str], None],
        snapshot_damaged: Callable[[int], None],
        refusals: Counter[Refusal],
    ) -> None:
        self._tell_unreachable = unreachable
        self._tell_snapshot_done = snapshot_done
        self._tell_group_refused = group_refused
        self._tell_damaged = snapshot_damaged
        self._refusals = refusals
        self._unreachable: dict[tuple[int, int], None] = {}
        self._damaged: dict[int, None] = {}
        self._snapshots: list[tuple[int, int, bool]] = []
        self._groups: list[tuple[int, int, int, str]] = []
        self._is_scheduled = False

    def unreachable(self, group: int, peer: int) -> None:
        """Record that a message to `peer` was lost."""
        self._unreachable[group, peer] = None
        self._schedule()

    def snapshot_done(self, group: int, peer: int, ok: bool) -> None:
        """Record whether a snapshot reached `peer`."""
        self._snapshots.append((group, peer, ok))
        self._schedule()

    def snapshot_damaged(self, group: int) -> None:
        """Record that this node cannot read its latest snapshot of `group`."""
        self._damaged[group] = None
        self._schedule()

    def group_refused(self, peer: int, group: int, founding: int, text: str) -> None:
        """Record that `peer` does not serve `group`."""
        self._groups.append((peer, group, founding, text))
        self._schedule()

    def refused(self, code: Refusal) -> None:
        """Count a refused handshake."""
        self._refusals[code] += 1

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._tell)

    def _tell(self) -> None:
        self._is_scheduled = False
        unreachable, self._unreachable = self._unreachable, {}
        snapshots, self._snapshots = self._snapshots, []
        groups, self._groups = self._groups, []
        damaged, self._damaged = self._damaged, {}
        for group in damaged:
            self._tell_damaged(group)
        for snapshot in snapshots:
            self._tell_snapshot_done(*snapshot)
        for loss in unreachable:
            self._tell_unreachable(*loss)
        for refusal in groups:
            self._tell_group_refused(*refusal)
