"""The id by which watches and exports name their store.

The cluster's id depends only on its name and its initial members, so an empty store that replaces another may have the
same. From format 7 on, a store therefore draws a random mark when it first tells its id.
"""

from __future__ import annotations

import secrets

from pyraft.host import Group, Host

from ..store import Store, formats
from ..store.commands import set_mark


class Identity:
    """Tells and checks the id of one member's store."""

    def __init__(self, host: Host, group: Group, store: Store) -> None:
        self._host = host
        self._group = group
        self._store = store

    async def get(self) -> str:
        """Return the id. Call this after a read. Raises HostError."""
        store = self._store
        if not store.mark and store.format >= formats.MARKS:
            await self._group.propose(set_mark(secrets.randbits(64) | 1))
        return f"{self._host.cluster_id}-{store.mark:016x}" if store.mark else self._host.cluster_id

    async def matches(self, id: str) -> bool:
        """Return whether this store may have told `id`, perhaps before it had a mark. Raises HostError."""
        return id in (await self.get(), self._host.cluster_id)
