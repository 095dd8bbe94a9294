"""Survey: which nodes are up, and which one leads each group. Each node is asked itself, so it needs no quorum."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Final

from pyraft.host import Client, NotServedError, TlsFiles

from .meta.cluster_map import ClusterMap

REPORT_NAME: Final = "node"
"""The name under which a node reports on itself, at its port for clients."""
ASK_MAP: Final = b"map"
"""The question for the map that it knows; the answer to any other is its report."""

_SECONDS: Final = 3.0


@dataclass(frozen=True, slots=True)
class Replica:
    """What a node says of one of its groups."""

    leader: int
    term: int
    level: int
    kind: str = ""
    size: int = 0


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

    def encode(self) -> bytes:
        """Return it as JSON."""
        return json.dumps(asdict(self)).encode()

    @staticmethod
    def decode(data: bytes) -> Report:
        """Read what `encode` wrote, also in a later release. Raises ValueError."""
        try:
            said = json.loads(data)
            groups = {
                int(number): Replica(one["leader"], one["term"], one["level"], one["kind"], one["size"])
                for number, one in said["groups"].items()
            }
            refusals = {int(id): str(why) for id, why in said["refusals"].items()}
            return Report(said["node"], said["problem"], said["note"], groups, refusals)
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"expected the report of a node, got {data[:60]!a}") from error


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
        if node not in found.levels and "expected a client of" in str(error):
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
