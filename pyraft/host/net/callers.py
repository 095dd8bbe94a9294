"""Remembers the cluster members that connected to this node while it had no cluster.

Such a peer has data and expects a member at this address. Bootstrapping a second cluster would hide that data.
"""

from __future__ import annotations

import asyncio
from typing import Final

_REMEMBERED_SECONDS: Final = 12.0
"""How long a caller is remembered: more than twice the usual retry delay of a refused node."""
_MAX_CALLERS: Final = 16


class Callers:
    """The nodes that recently connected to this node and hold the data of a cluster."""

    def __init__(self) -> None:
        self._last_calls: dict[str, tuple[int, float]] = {}
        """Maps each caller's address to its id and the time of its last connection, oldest first."""

    def note(self, id: int, address: str, has_data: bool) -> None:
        """Record a connection attempt. A caller without data is forgotten, since its directory was emptied."""
        self._last_calls.pop(address, None)
        if has_data:
            self._last_calls[address] = (id, asyncio.get_running_loop().time())
        if len(self._last_calls) > _MAX_CALLERS:
            del self._last_calls[next(iter(self._last_calls))]

    def recent(self) -> dict[str, int]:
        """Return the ids of the recent callers, by address."""
        since = asyncio.get_running_loop().time() - _REMEMBERED_SECONDS
        return {address: id for address, (id, time) in self._last_calls.items() if time >= since}
