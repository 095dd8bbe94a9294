"""A key-value store on PySyncObj, which `benchmarks.service` measures beside a typed service.

PySyncObj gathers commands for `appendEntriesPeriod` before it sends them, by default 100 ms, and looks at its clock
every 50; both get 2 ms here, since the wait would be all that is measured. Its journal is written and not synced.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from pysyncobj import SyncObj, SyncObjConf, replicated  # type: ignore[import-untyped]

_PERIOD_SECONDS: Final = 0.002


class Store(SyncObj):  # type: ignore[misc]  # the library has no types
    """Values by key."""

    def __init__(self, own: str, others: Sequence[str], journal: Path) -> None:
        self._values: dict[str, bytes] = {}
        settings = SyncObjConf(
            appendEntriesPeriod=_PERIOD_SECONDS,
            autoTickPeriod=_PERIOD_SECONDS,
            bindRetryTime=0.1,
            connectionRetryTime=0.1,
            journalFile=str(journal),
            logCompactionMinEntries=1 << 40,  # it would copy the log in a fork while it is measured
            logCompactionMinTime=1 << 30,
        )
        super().__init__(own, list(others), settings)

    @replicated  # type: ignore[untyped-decorator]
    def write(self, key: str, value: bytes) -> bytes:
        """Change a value."""
        self._values[key] = value
        return b""
