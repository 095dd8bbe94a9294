"""Metrics: `/-/metrics`, all figures of a node for Prometheus, as docs/running-the-store.md lists them.

Each row of a table below is a metric: name, help, labels, and the function that reads its values from a moment.
Nothing is kept here: what counts, counts where it happens, and a scrape reads it.
"""

from __future__ import annotations

import platform
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass
from itertools import accumulate
from pathlib import Path
from typing import Final

from aiohttp import web
from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
    SummaryMetricFamily,
)
from prometheus_client.registry import Collector

import pyraft
from pyraft.host import Group, GroupStatus, Host
from pyraft.host.support import LATE_MILLISECONDS
from pyraft.pem_files import Reloading

from ..api.asked import Asked
from ..store import Store
from .events import Events
from .traffic import LIMITS, Traffic

PREFIX: Final = "raftexample_"

Values = Iterable[tuple[tuple[str, ...], float]]
"""Labels, and what is measured under them."""


@dataclass
class Sources:
    """The parts of a node that have figures. `certificates`: by use, when each ends, in seconds since 1970."""

    host: Host
    group: Group
    store: Store
    traffic: Traffic
    events: Events
    certificates: Mapping[str, Reloading[float]]
    watches: Callable[[], int] = lambda: 0
    clients: Callable[[], int] = lambda: 0


class Moment:
    """The figures of one scrape."""

    def __init__(self, sources: Sources) -> None:
        self.of = sources
        self.status: GroupStatus = sources.group.status()
        self.figures = sources.host.figures()
        self.peers = sources.host.peers()

    def lags(self) -> Values:
        """Entries that each follower has not confirmed; the leader alone knows."""
        core = self.status.core
        for id, one in core.progress.items():
            if id != core.id and one.match:  # 0: it has not answered this leader yet
                yield (str(id),), max(0, int(core.last_index - one.match))


Row = tuple[str, str, tuple[str, ...], Callable[[Moment], "Values | float"]]

GAUGES: Final[tuple[Row, ...]] = (
    ("build_info", "Always 1; the versions are in the labels.", ("version", "python"), lambda at: _versions()),
    ("term", "The term of the group.", (), lambda at: at.status.term),
    ("is_leader", "1 if this node leads.", (), lambda at: at.status.leader == at.status.core.id),
    ("has_leader", "1 if this node knows a leader.", (), lambda at: at.status.leader != 0),
    ("members", "Members of the group.", ("role",), lambda at: _members(at.status)),
    ("last_index", "The last entry of the log here.", (), lambda at: int(at.status.core.last_index)),
    ("commit_index", "The last entry known here to be committed.", (), lambda at: int(at.status.core.commit)),
    ("applied_index", "The last entry applied here.", (), lambda at: at.status.applied),
    ("snapshot_index", "The entry that the last snapshot here goes up to.", (), lambda at: at.status.snapshot_index),
    ("follower_lag_entries", "Entries that a follower has not confirmed; the leader has it.", ("node",), Moment.lags),
    (
        "peer_connected",
        "1 if this node can send to the other one.",
        ("node",),
        lambda at: [((str(id),), peer.connected) for id, peer in at.peers.items()],
    ),
    (
        "diverged_members",
        "Members whose state differs from this one's: a bug.",
        (),
        lambda at: len(at.status.differing),
    ),
    ("waiting_requests", "Writes that wait here to be committed.", (), lambda at: at.status.waiting_requests),
    ("waiting_reads", "Reads that wait here to be confirmed.", (), lambda at: at.status.waiting_reads),
    ("watches", "Open watches.", (), lambda at: at.of.watches()),
    ("client_connections", "Open connections of clients.", (), lambda at: at.of.clients()),
    ("store_keys", "Keys in the store.", (), lambda at: len(at.of.store)),
    ("store_bytes", "The size of keys and values.", (), lambda at: at.of.store.size),
    ("store_limit_bytes", "The size at which the store is full.", (), lambda at: at.of.store.max_bytes),
    ("data_dir_bytes", "The size of the data directory.", (), lambda at: _size(at.of.host.options.data_dir)),
    (
        "certificate_end_timestamp_seconds",
        "When a certificate of this node ends, since 1970.",
        ("use",),
        lambda at: [((use,), end.current()) for use, end in at.of.certificates.items()],
    ),
)

COUNTERS: Final[tuple[Row, ...]] = (
    (
        "http_requests",
        "Requests answered.",
        ("method", "path", "code"),
        lambda at: [((*kind, str(code)), sum(one.counts)) for (*kind, code), one in at.of.traffic.answers.items()],
    ),
    ("leader_changes", "Times that this node saw a leader begin.", (), lambda at: at.of.events.leader_changes),
    ("elections_won", "Times that this node began to lead.", (), lambda at: at.of.events.elections_won),
    ("snapshots_made", "Snapshots written here.", (), lambda at: at.of.events.snapshots_made),
    ("snapshots_installed", "Snapshots taken from a leader.", (), lambda at: at.of.events.snapshots_installed),
    ("dropped_proposals", "Writes that the group did not take at first.", (), lambda at: at.status.dropped_proposals),
    (
        "anomalies",
        "Things that a healthy group does not do.",
        ("kind",),
        lambda at: [((kind,), count) for kind, count in _anomalies(at.status)],
    ),
    ("log_commits", "Commits of the log on the disk.", (), lambda at: at.figures["log_commits"]),
    ("log_records", "Records in them.", (), lambda at: at.figures["log_records"]),
    (
        "sent_messages",
        "Messages of Raft to other nodes, without snapshots.",
        (),
        lambda at: at.figures["sent_messages"],
    ),
    ("sent_frames", "Frames that carried them.", (), lambda at: at.figures["sent_frames"]),
    ("sent_bytes", "Bytes of these frames.", (), lambda at: at.figures["sent_bytes"]),
    (
        "dropped_messages",
        "Messages that were not sent, by the node that they were for.",
        ("node",),
        lambda at: [((str(id),), peer.dropped) for id, peer in at.peers.items()],
    ),
)

HTTP_SECONDS: Final = (
    "http_request_duration_seconds",
    "Time to answer a request, without watches.",
    ("method", "path"),
)
SYNC_SECONDS: Final = ("log_sync_duration_seconds", "Time for the log to be durable on the disk.", ())
TICK_SECONDS: Final = ("tick_delay_seconds", "Delay of the clock's ticks: how busy the event loop is.", ())


class NodeCollector(Collector):
    """Reads all metrics of one node at each scrape."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources

    def collect(self) -> Iterator[Metric]:
        """See Collector."""
        at = Moment(self._sources)
        for make, rows in ((GaugeMetricFamily, GAUGES), (CounterMetricFamily, COUNTERS)):
            for name, help, labels, read in rows:
                family = make(PREFIX + name, help, labels=labels)
                values = read(at)
                for found, value in [((), values)] if isinstance(values, int | float) else values:
                    family.add_metric(found, float(value))
                yield family
        yield from _times(at)


class Metrics:
    """The endpoint."""

    def __init__(self, sources: Sources) -> None:
        self.registry = CollectorRegistry()
        self.registry.register(NodeCollector(sources))
        ProcessCollector(registry=self.registry)

    async def serve(self, asked: Asked) -> web.Response:
        """Answer a scrape, in the format that it asks for."""
        encode, content_type = choose_encoder(asked.request.headers.get("Accept", ""))
        return web.Response(body=encode(self.registry), headers={"Content-Type": content_type})


def _times(at: Moment) -> Iterator[Metric]:
    """Yield the durations."""
    http = HistogramMetricFamily(PREFIX + HTTP_SECONDS[0], HTTP_SECONDS[1], labels=HTTP_SECONDS[2])
    for kind, durations in at.of.traffic.durations().items():
        names = [*map(str, LIMITS), "+Inf"]
        http.add_metric(kind, list(zip(names, accumulate(durations.counts), strict=True)), durations.seconds)
    yield http
    figures = at.figures
    sync = SummaryMetricFamily(PREFIX + SYNC_SECONDS[0], SYNC_SECONDS[1])
    sync.add_metric((), figures["log_syncs"], figures["log_sync_microseconds"] / 1e6)
    yield sync
    ticks = HistogramMetricFamily(PREFIX + TICK_SECONDS[0], TICK_SECONDS[1])
    buckets = [(str(limit / 1000), figures["ticks"] - figures[f"ticks_late_{limit}_ms"]) for limit in LATE_MILLISECONDS]
    ticks.add_metric((), [*buckets, ("+Inf", figures["ticks"])], None)
    yield ticks


def _versions() -> Values:
    return [((pyraft.__version__, platform.python_version()), 1)]


def _members(status: GroupStatus) -> Values:
    voters = len(status.members.voters)
    return [(("voter",), voters), (("learner",), len(status.members.ids) - voters)]


def _anomalies(status: GroupStatus) -> Iterator[tuple[str, int]]:
    """Yield the counts, without the words that go with them."""
    for kind, count in asdict(status.core.anomalies).items():
        if isinstance(count, int):
            yield kind, count


def _size(directory: Path | None) -> int:
    """Return the bytes of the files in `directory`, which come and go meanwhile."""
    total = 0
    for path in directory.rglob("*") if directory else ():
        try:
            total += path.stat().st_size if path.is_file() else 0
        except OSError:
            continue
    return total
