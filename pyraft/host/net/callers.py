"""Callers: the nodes of a cluster that have called this one while it is of none.

Such a node has data, and expects a member here. A cluster that is founded beside it would hide that data.
"""

from __future__ import annotations

import asyncio
from typing import Final

_REMEMBERED_SECONDS: Final = 12.0
"""More than twice the usual pause of a node that was refused."""
_MOST_CALLERS: Final = 16


class Callers:
    """The recent callers that have data."""

    def __init__(self) -> None:
        self._last_calls: dict[str, tuple[int, float]] = {}
        """By address, the caller's id and the time of its last call; the oldest first."""

    def note(self, id: int, address: str, has_data: bool) -> None:
        """Take note of a call. One without data shows that the directory at that address was emptied."""
        self._last_calls.pop(address, None)
        if has_data:
            self._last_calls[address] = (id, asyncio.get_running_loop().time())
        if len(self._last_calls) > _MOST_CALLERS:
            del self._last_calls[next(iter(self._last_calls))]

    def recent(self) -> dict[str, int]:
        """Return their ids by address."""
        since = asyncio.get_running_loop().time() - _REMEMBERED_SECONDS
        return {address: id for address, (id, time) in self._last_calls.items() if time >= since}
