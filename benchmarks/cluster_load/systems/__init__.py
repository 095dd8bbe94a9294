"""The systems that are measured, in the order in which tables have them."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from benchmarks import builds
from benchmarks.cluster_load.systems.base import Requests, System
from benchmarks.cluster_load.systems.pysyncobj import PySyncObj
from benchmarks.cluster_load.systems.raftexample import Raftexample, Stream


def _as_installed() -> tuple[Path, ...]:
    """Return the directories with the modules of a user who has installed the extra `fast`."""
    return builds.core(), builds.ROOT, builds.fast()


SYSTEMS: Final[dict[str, System]] = {
    system.name: system
    for system in (
        Raftexample("I", "raftexample, compiled, with the extra fast", compiled=True, find=_as_installed),
        Raftexample("P", "raftexample, all interpreted", compiled=False, find=lambda: (builds.ROOT,)),
        Stream("S", "raftexample as I, by its stream", compiled=True, find=_as_installed),
        PySyncObj(),
    )
}

REQUESTS: Final[dict[str, Requests]] = {system.requests.name: system.requests for system in SYSTEMS.values()}
"""By their names."""
