"""Idle groups: what three hosts with many groups take while nobody asks them for anything.

A host that gets too little of the processors passes several ticks on at once, and takes less than it would. So
processor time and frames are counted for each time that its clock has run, and given for a clock that is on time.
"""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.builds import ROOT
from benchmarks.cluster_load.systems.base import Cluster, ClusterError, Command, Place, Requests
from benchmarks.cluster_load.systems.raftexample import Raftexample
from benchmarks.cluster_load.usage import Usage, usage

GROUPS: Final = 1_000
TICK_SECONDS: Final = 0.1
"""The default of `HostOptions`."""

_NODE: Final = ROOT / "benchmarks" / "cluster_load" / "nodes" / "many_node.py"
_SETTLED_SHARE: Final = 0.999
_SETTLE_SECONDS: Final = 120.0
_REST_SECONDS: Final = 6.0
"""The time until they rest."""


@dataclass(frozen=True)
class Idle:
    """The cost of idle groups to the busiest of three hosts."""

    groups: int
    led: int
    """Groups with a leader when the measurement began."""
    clock: float
    """The share of ticks at which the slowest host's clock has run; below 1 the machine is too busy, or the host is."""
    cores: float
    """Processor time a second, with a clock that runs at every tick."""
    frames_a_second: float
    """Frames to other nodes, likewise."""
    resident_bytes: int


class IdleHosts:
    """A system whose nodes are hosts with so many groups, for `Cluster`. A node writes what it is into a file."""

    name: Final = "idle"

    def __init__(self, modules: Raftexample, groups: int) -> None:
        self.title = f"{groups:,} idle groups"
        self.groups = groups
        self._modules = modules

    @property
    def requests(self) -> Requests:
        """See System. Nobody asks."""
        return self._modules.requests

    def build(self) -> None:
        """See System."""
        self._modules.build()

    def command(self, place: Place) -> Command:
        """See System."""
        peers = [f"{host}:{port}" for host, port in place.peers.values()]
        return self._modules.python(str(_NODE), str(place.id), str(self.groups), *peers)

    def leader(self, place: Place) -> int:
        """See System. Each group has its own; this is 1 once nearly all of them have one."""
        return int(self.figures(place).get("led", 0) >= _SETTLED_SHARE * self.groups)

    def figures(self, place: Place) -> Mapping[str, float]:
        """See System. `led`: the groups whose leader the node knows."""
        text = (place.directory / "figures.json").read_text(encoding="utf-8")
        return {name: float(value) for name, value in json.loads(text).items()}


def measure_idle(modules: Raftexample, groups: int, seconds: float, step: Callable[[str], None]) -> Idle:
    """Start the hosts, wait until the groups have leaders, and look at them for `seconds`.

    If not all have one in time, the hosts are measured as they are, and `led` says so. Raises ClusterError, OSError.
    """
    system = IdleHosts(modules, groups)
    step(f"{system.title}: electing leaders")
    with tempfile.TemporaryDirectory(prefix="cluster_load-") as folder, Cluster(system, Path(folder)) as cluster:
        try:
            cluster.leader(_SETTLE_SECONDS)
        except ClusterError:
            cluster.check()
        time.sleep(_REST_SECONDS)
        step(f"{system.title}: idle")
        before = usage(cluster)
        time.sleep(seconds)
        after = usage(cluster)
    used = [after[id].since(before[id]) for id in after]
    return Idle(
        groups=groups,
        led=int(min(one.figures["led"] for one in before.values())),
        clock=min(one.figures["ticks"] * TICK_SECONDS / one.figures["seconds"] for one in used),
        cores=max(one.figures["cpu_seconds"] / _clock_seconds(one) for one in used),
        frames_a_second=max(_frames(one) / _clock_seconds(one) for one in used),
        resident_bytes=max(one.resident_bytes for one in used),
    )


def _clock_seconds(used: Usage) -> float:
    return max(1.0, used.figures["ticks"]) * TICK_SECONDS


def _frames(used: Usage) -> float:
    return used.figures["sent_frames"] + used.figures["sent_notes"]
