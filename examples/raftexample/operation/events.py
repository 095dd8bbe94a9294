"""The store's listener for events of its Raft group."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from pyraft.blocks import Clock
from pyraft.host import Host

from ..store import Store, formats, raise_format
from ..store.leases import SPARE_STEPS, STEP, STEP_SECONDS

_ANNOUNCING_SECONDS: Final = 3.0
"""How long a new store waits for its members to announce their formats. One may still be opening its group."""
_LOOK_SECONDS: Final = 0.01


class Events(Clock):
    """Does the leader's work, which is the format and the time of leases, and wakes the watches after a snapshot."""

    def __init__(self, host: Host, name: str, store: Store) -> None:
        super().__init__(host, name, STEP, STEP_SECONDS, self._has_leases_to_age, SPARE_STEPS)
        self.may_age_leases = False
        """Set it after `skip_lost_revisions`, which makes up for the renewals that a recovery has lost."""
        self._store = store

    def _has_leases_to_age(self) -> bool:
        return self.may_age_leases and bool(self._store.leases.by_id)

    async def lead(self, term: int) -> None:
        """Raise the store to a format that every member supports, then run the clock."""
        if self._store.format < formats.COMMON:
            announced = await self._announced_format() if self._store.is_new else 0
            self._host.groups[self._name].submit(raise_format(max(formats.COMMON, announced)))
        await super().lead(term)

    async def _announced_format(self) -> int:
        """Return the newest format that all members have announced; 0 if one of them stays silent."""
        group = self._host.groups[self._name]
        with suppress(TimeoutError):
            async with asyncio.timeout(_ANNOUNCING_SECONDS):
                while not group.supported(formats.FEATURE):
                    await asyncio.sleep(_LOOK_SECONDS)
        return group.supported(formats.FEATURE)

    def snapshot_installed(self, index: int) -> None:
        """Wake the watches, since the state was replaced."""
        self._store.on_change()
