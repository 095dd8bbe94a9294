"""Store and client metrics, served at `/-/metrics` after those of `pyraft.admin`. See docs/reference/metrics.md.

Each row of a table below is a metric: name, help, labels, and the function that reads its values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import accumulate
from typing import Any, Final

from prometheus_client.metrics_core import HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from pyraft.admin import Metrics, metric_families

from .sources import Sources
from .traffic import LIMITS

PREFIX: Final = "raftexample_"

Row = tuple[str, str, tuple[str, ...], Callable[[Sources], Any]]

GAUGES: Final[tuple[Row, ...]] = (
    ("watches", "Open watches.", (), lambda of: of.watches()),
    ("client_connections", "Open connections of clients.", (), lambda of: of.clients()),
    ("store_keys", "Keys in the store.", (), lambda of: len(of.store)),
    ("store_leases", "Leases in the store.", (), lambda of: len(of.store.leases.by_id)),
    ("store_bytes", "The size of keys and values.", (), lambda of: of.store.size),
    ("store_limit_bytes", "The size at which the store is full.", (), lambda of: of.store.max_bytes),
    (
        "certificate_end_timestamp_seconds",
        "When a certificate of this node ends, since 1970.",
        ("use",),
        lambda of: [((use,), end.current()) for use, end in of.certificates.items()],
    ),
)

COUNTERS: Final[tuple[Row, ...]] = (
    (
        "http_requests",
        "Requests answered.",
        ("method", "path", "code"),
        lambda of: [((*kind, str(code)), sum(one.counts)) for (*kind, code), one in of.traffic.answers.items()],
    ),
)


class NodeCollector(Collector):
    """Prometheus collector for the store and client metrics."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources

    def collect(self) -> Iterator[Metric]:
        """Yield the current metrics for one scrape."""
        yield from metric_families(PREFIX, GAUGES, COUNTERS, {(): self._sources})
        help = "Time to answer a request, without watches."
        http = HistogramMetricFamily(f"{PREFIX}http_request_duration_seconds", help, labels=("method", "path"))
        for kind, durations in self._sources.traffic.durations().items():
            names = [*map(str, LIMITS), "+Inf"]
            http.add_metric(kind, list(zip(names, accumulate(durations.counts), strict=True)), durations.seconds)
        yield http


def node_metrics(sources: Sources) -> Metrics:
    """Return the metrics of the host and its process, together with those of the store."""
    return Metrics(sources.host, sources.group, prefix=PREFIX, collectors=[NodeCollector(sources)])
