"""Usage of processes so far: from /proc, and from the nodes' own figures."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from benchmarks.cluster_load.systems.base import Cluster, System
from pyraft.processes import Process


@dataclass(frozen=True)
class Usage:
    """One node's. Without /proc, processor time and memory are 0."""

    cpu_seconds: float
    resident_bytes: int
    figures: Mapping[str, float]
    """By the names in `pyraft.host.base.figures`, as far as the node knows them."""

    def since(self, before: Usage) -> Usage:
        """Return what was used after `before`; memory as it is now."""
        grown = {name: value - before.figures.get(name, 0) for name, value in self.figures.items()}
        return Usage(self.cpu_seconds - before.cpu_seconds, self.resident_bytes, grown)


def usage(cluster: Cluster[System]) -> dict[int, Usage]:
    """Look at every node. Raises OSError if one does not answer."""
    figures = {id: cluster.system.figures(place) for id, place in cluster.places.items()}
    return {id: Usage(*of_process(cluster.process(id)), figures[id]) for id in cluster.nodes}


def of_process(process: Process) -> tuple[float, int]:
    """Return the processor time in seconds and the memory in bytes of a process with all its threads."""
    folder = Path(f"/proc/{process.pid}")
    try:
        after_name = (folder / "stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    except OSError:
        return 0.0, 0
    user, system, pages = int(after_name[11]), int(after_name[12]), int(after_name[21])
    return (user + system) / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE")
