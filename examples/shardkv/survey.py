"""Survey: which nodes are up, and which one leads each group. Each node is asked itself, so it needs no quorum."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from pyraft.admin import Problem
from pyraft.host import Client, NotServedError, TlsFiles, UnknownGroupError

from .meta.cluster_map import ClusterMap
from .slots import META

REPORT_NAME: Final = "node"
"""The name under which a node reports on itself, at its port for clients."""
ASK_MAP: Final = b"map"
"""The question for the map that it knows; the answer to any other is its report."""

_SECONDS: Final = 3.0
_WORDING: Final = {"snapshot": "the last snapshot on node {}", "differs": "node {}", "waiting": "node {} waits"}
"""By the code of a problem, what is said before its text; for any other code, that the node is not fit."""


@dataclass(frozen=True, slots=True)
class Replica:
    """What a node says of one of its groups."""

    leader: int
    term: int
    level: int
    kind: str = ""
    size: int = 0
    running: int | None = None
    """The slots that it serves, as a bit for each; None if it does not say."""
    snapshot_problem: str = ""
    unfit: Mapping[int, str] = field(default_factory=dict)
    """`Group.why_unfit`, where that is not empty: for this node, and on the leader for each member."""
    problems: Sequence[Problem] | None = None
    """All that is wrong with it on this node; None from release 0.4 and before, which read the two fields above."""

    def own_problems(self, node: int) -> list[Problem]:
        """Return the problems that bar stopping another member. `node`: the one that has reported it."""
        if self.problems is not None:
            return [problem for problem in self.problems if problem.bars_stopping]
        problems = [Problem("unfit", self.unfit[node])] if node in self.unfit else []
        if self.snapshot_problem:
            problems.append(Problem("snapshot", self.snapshot_problem, bars_serving=False))
        return problems


@dataclass(frozen=True, slots=True)
class Report:
    """What a node says of itself, or what is known of one that says nothing."""

    node: int
    problem: str = ""
    """The reason why it is down; empty if it is up."""
    note: str = ""
    """What is wrong although it is up."""
    groups: Mapping[int, Replica] = field(default_factory=dict)
    refusals: Mapping[int, str] = field(default_factory=dict)
    """For each node that it has a group with: why it is not connected to it; empty if it is."""
    open_ports: Sequence[str] | None = None
    """The ports that ask for no certificate, for people (`open_ports`); None if it does not say."""

    def encode(self) -> bytes:
        """Return it as JSON."""
        return json.dumps(asdict(self)).encode()

    @staticmethod
    def decode(data: bytes) -> Report:
        """Read what `encode` wrote, also in a later release. Raises ValueError."""
        try:
            said = json.loads(data)
            groups = {int(number): _decode_replica(one) for number, one in said["groups"].items()}
            refusals = {int(id): str(why) for id, why in said["refusals"].items()}
            ports = None if said.get("open_ports") is None else [str(port) for port in said["open_ports"]]
            return Report(said["node"], said["problem"], said["note"], groups, refusals, ports)
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"expected the report of a node, got {data[:60]!a}") from error


def _decode_replica(said: dict[str, Any]) -> Replica:
    """Read a replica in a report; those of earlier releases end with `size`."""
    unfit = {int(id): str(why) for id, why in said.get("unfit", {}).items()}
    first = (said["leader"], said["term"], said["level"], said["kind"], said["size"])
    problems = None if said.get("problems") is None else [_decode_problem(one) for one in said["problems"]]
    return Replica(*first, said.get("running"), said.get("snapshot_problem", ""), unfit, problems)


def _decode_problem(said: dict[str, Any]) -> Problem:
    return Problem(said["code"], said["text"], said["group"], said["bars_serving"], said["bars_stopping"])


@dataclass(frozen=True, slots=True)
class Survey:
    """The reports of nodes, by id."""

    reports: Mapping[int, Report] = field(default_factory=dict)

    def problem(self, node: int) -> str:
        """Return why a node is down; empty if it is up. One that answers is down if it is connected to nobody, while
        others are connected to each other.
        """
        own = self.reports[node]
        if own.problem or not all(own.refusals.values()):
            return own.problem
        others = [one for one in self.reports.values() if not one.problem and node in one.refusals]
        if all(one.refusals[node] for one in others):
            for one in others:
                if not all(one.refusals.values()):
                    return f"node {one.node} is not connected to it: {one.refusals[node]}"
        return ""

    def state(self, node: int) -> str:
        """Return `up` or `down`, with what is wrong."""
        problem, note = self.problem(node), self.reports[node].note
        return f"down: {problem}" if problem else f"up; {note}" if note else "up"

    def replica(self, group: int) -> Replica | None:
        """Return a group as its leader has it, or else the member with the highest term; None if no node has it."""
        having = [one for id, one in self.reports.items() if group in one.groups and not self.problem(id)]
        ranked = [((one.groups[group].term, one.groups[group].leader == one.node), one.groups[group]) for one in having]
        return max(ranked, key=lambda pair: pair[0])[1] if ranked else None

    def leader(self, group: int) -> int:
        """Return the leader of a group; 0 if none is known, or it is down."""
        replica = self.replica(group)
        if replica is None or (replica.leader in self.reports and self.problem(replica.leader)):
            return 0
        return replica.leader

    def open_ports(self) -> Iterator[str]:
        """Yield a line for each node with open ports, and for each that is up and does not say. They are no problem."""
        for id, report in sorted(self.reports.items()):
            if report.open_ports:
                yield f"open: node {id} asks for no certificate at its {', '.join(report.open_ports)}"
            elif report.open_ports is None and not report.problem:
                yield f"unknown: node {id} has not said whether its ports are open"

    def group_problems(self, found: ClusterMap) -> list[str]:
        """Return what is wrong with the groups and the slots of a map, for people; a line for each problem."""
        lines = [f"group {number or 'meta'}: {why}" for number in (META, *found.groups) for why in self._of(number)]
        running = {number: self._running(number) for number in found.groups}
        unserved: dict[int, list[int]] = {}
        for slot, owner in enumerate(found.owners):
            places = (owner, found.moves[slot].to) if slot in found.moves else (owner,)
            if owner == META or not any(running[number] >> slot & 1 for number in places):
                unserved.setdefault(owner, []).append(slot)
        for owner, slots in unserved.items():
            whose = f"of group {owner}" if owner != META else "that have no group yet"
            lines.append(f"nobody serves {len(slots)} slots {whose}, from slot {slots[0]} on")
        return lines

    def _of(self, group: int) -> Iterator[str]:
        """Yield the problems of a group. What a member says of itself goes before what its leader says."""
        if not self.leader(group):
            yield "it has no leader"
        replicas = {id: one.groups[group] for id, one in self.reports.items() if group in one.groups}
        leader = self.leader(group)
        found = (
            {id: [Problem("unfit", why)] for id, why in replicas[leader].unfit.items()} if leader in replicas else {}
        )
        for id, replica in replicas.items():
            own = replica.own_problems(id)
            found[id] = own if any(problem.bars_serving for problem in own) else found.get(id, []) + own
        for id, problems in sorted(found.items()):
            for problem in problems:
                yield f"{_WORDING.get(problem.code, 'node {} is unhealthy').format(id)}: {problem.text}"

    def _running(self, group: int) -> int:
        """Return the slots that a group serves, as bits. An earlier release does not say, and is believed to."""
        replica = self.replica(group)
        if replica is None or not self.leader(group):
            return 0
        return -1 if replica.running is None else replica.running


async def survey(found: ClusterMap, tls: TlsFiles | None = None, nodes: Iterable[int] | None = None) -> Survey:
    """Ask `nodes`, by default all in the map, at the same time."""
    asked = [node for node in (found.nodes if nodes is None else nodes) if node in found.nodes]
    return Survey(dict(zip(asked, await asyncio.gather(*(_ask(found, node, tls) for node in asked)), strict=True)))


async def newest_map(addresses: Iterable[str], tls: TlsFiles | None, seconds: float) -> ClusterMap:
    """Return the newest map that the nodes at `addresses` know; an empty one if none answers."""

    async def ask(address: str) -> ClusterMap:
        with suppress(NotServedError, ValueError):
            async with Client([address], group=REPORT_NAME, seconds=min(seconds, _SECONDS), tls=tls) as client:
                return ClusterMap.decode(await client.read(ASK_MAP))
        return ClusterMap()

    return max(await asyncio.gather(*map(ask, addresses)), default=ClusterMap(), key=lambda found: found.version)


async def _ask(found: ClusterMap, node: int, tls: TlsFiles | None) -> Report:
    address = found.nodes[node]
    if not await _listens(address):
        return Report(node, f"does not answer at {address}")
    try:
        async with Client([address], group=REPORT_NAME, seconds=_SECONDS, tls=tls) as client:
            report = Report.decode(await client.read())
    except (NotServedError, ValueError) as error:
        if node not in found.levels and isinstance(error, UnknownGroupError):
            return Report(node, note="it runs an earlier release")
        return Report(node, f"does not answer at {address}: {error}")
    return report if report.node == node else Report(node, f"does not answer at {address}: node {report.node} does")


async def _listens(address: str) -> bool:
    """Tell whether somebody listens at `address`. A client would try until its time is over."""
    host, _, port = address.rpartition(":")
    with suppress(OSError, ValueError):
        async with asyncio.timeout(_SECONDS):
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
        writer.close()
        return True
    return False
