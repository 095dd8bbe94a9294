"""Builds a timeline for the viewer by rerunning a host simulator seed with an observer, which does not affect the run.

Times are in milliseconds. Only the main group's messages are shown, as its members sent and received them.
"""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import Final

from raftpb.message import Message
from rafttest.host_sim.cluster.cluster import Cluster
from rafttest.host_sim.run import HostResult
from rafttest.host_sim.run import run as run_seed
from rafttest.host_sim.seeded_run import SeededRun
from rafttest.host_sim.simulation import GROUP
from rafttest.view.inspect import Inspector
from rafttest.view.timeline import WORLD, Kind, NodeState, Recorder, Section, Timeline

_TICK_MILLISECONDS: Final = 100

_KINDS: Final[dict[str, Kind]] = {
    "answer": Kind.ANSWER,
    "break": Kind.FAULT,
    "change": Kind.REQUEST,
    "crash": Kind.CRASH,
    "cut": Kind.FAULT,
    "lose": Kind.FAULT,
    "members": Kind.APPLY,
    "mistake": Kind.FAULT,
    "move": Kind.FAULT,
    "pause": Kind.FAULT,
    "read": Kind.REQUEST,
    "start": Kind.START,
    "violation": Kind.VIOLATION,
}
"""Maps the first word of a trace line to an event kind. Any other word gives `Kind.NOTE`."""


def timeline_of_host_seed(one: SeededRun) -> tuple[Timeline, HostResult]:
    """Run a seed, and return its timeline and its result."""
    watcher = _Watcher(one)
    result = run_seed(one.seed, options=one.options(), observer=watcher)
    watcher.end(result)
    return watcher.timeline, result


class _Watcher:
    """A run observer that records the events in a `Timeline`."""

    def __init__(self, one: SeededRun) -> None:
        self.timeline = Timeline(f"host seed {one.seed}", unit="tick", moments_per_tick=_TICK_MILLISECONDS)
        self.timeline.sections.append(Section(0, "faults"))
        self._recorder = Recorder(self.timeline, self._look)
        self._inspector = Inspector()
        self._cluster: Cluster | None = None

    def begins(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @property
    def _now(self) -> int:
        return int(self._cluster.sim.loop.now * 1000) if self._cluster is not None else 0

    def noted(self, text: str) -> None:
        word, _, rest = text.partition(" ")
        id, _, more = rest.partition(" ")
        is_about_node = word not in ("answer", "violation") and id.isdigit()
        kind = _KINDS.get(word, Kind.NOTE)
        if kind is Kind.VIOLATION:
            return  # `end` adds the violation, with its details.
        self._recorder.add(kind, self._now, int(id) if is_about_node else WORLD, more if is_about_node else text)
        if word == "heal":
            self.timeline.sections.append(Section(len(self.timeline.events) - 1, "liveness phase"))

    def sent(self, message: Message) -> None:
        self._recorder.sent(self._now, message)

    def received(self, node: int, message: Message) -> None:
        self._recorder.arrived(Kind.RECEIVE, self._now, message, at=node)

    def end(self, result: HostResult) -> None:
        """Add the run's result to the timeline."""
        if result.violation is not None:
            self._recorder.add(Kind.VIOLATION, self._now, WORLD, str(result.violation))
        self.timeline.facts = [
            *((name.replace("_", " "), str(value)) for name, value in asdict(result.options).items()),
            ("trace hash", result.trace_hash),
        ]

    def _look(self, id: int) -> NodeState | None:
        node = self._cluster.nodes.get(id) if self._cluster is not None else None
        before = self._recorder.known(id)
        if node is None:
            return None
        if node.host is None or GROUP not in node.host.groups:
            return None if before is None else replace(before, is_up=False)
        driver = node.host.groups[GROUP].driver
        raw = driver.node.raw
        return self._inspector.see(id, raw, driver.storage, driver.state.index, before.conf if before else "")
