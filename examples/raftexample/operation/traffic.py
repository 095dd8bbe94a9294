"""Traffic: counts the requests of clients, and how long they take."""

from __future__ import annotations

import time
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from aiohttp import web

LIMITS: Final = (0.0005, 0.001, 0.002, 0.003, 0.005, 0.01, 0.02, 0.03, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0)
"""Upper bounds of the latency histogram's buckets, in seconds."""

KEY: Final = "/KEY"
LEASE: Final = "/-/leases/ID"
OTHER: Final = "/-/OTHER"

Kind = tuple[str, str]
"""Method and path of requests that are counted together."""

_WATCH: Final = "/-/watch"
_METHODS: Final = frozenset({"GET", "HEAD", "PUT", "POST", "PATCH", "DELETE"})
_WRITES: Final = frozenset({("PUT", KEY), ("DELETE", KEY), ("POST", "/-/txn")})
_READS: Final = frozenset({("GET", KEY), ("HEAD", KEY), ("GET", "/-/keys")})


class Durations:
    """A latency histogram: one count per bucket of LIMITS, an overflow count, and the total seconds."""

    __slots__ = ("counts", "seconds")

    def __init__(self) -> None:
        self.counts = [0] * (len(LIMITS) + 1)
        self.seconds = 0.0

    def add(self, other: Durations) -> None:
        """Merge the counts of `other` into this histogram."""
        self.counts = [one + more for one, more in zip(self.counts, other.counts, strict=True)]
        self.seconds += other.seconds


class Traffic:
    """Counts and latencies of all requests since the node started."""

    def __init__(self) -> None:
        self.paths: frozenset[str] = frozenset()
        """The paths under `/-/` that are counted separately."""
        self.answers: dict[tuple[str, str, int], Durations] = {}
        """Latency histograms by (method, path, status)."""

    @web.middleware
    async def middleware(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        """Count a request when it has been answered."""
        began = time.perf_counter()
        status = 500
        try:
            response = await handler(request)
            status = response.status
            return response
        finally:
            self.note(request.method, request.raw_path, status, time.perf_counter() - began)

    def note(self, method: str, path: str, status: int, seconds: float) -> None:
        """Count an answered request. Clients can send any path or method, so unknown ones share one label."""
        if path.startswith("/-/"):
            path = path.partition("?")[0]
            path = path if path in self.paths else LEASE if path.startswith("/-/leases/") else OTHER
        else:
            path = KEY
        kind = (method if method in _METHODS else "OTHER", path, status)
        durations = self.answers.get(kind)
        if durations is None:
            durations = self.answers[kind] = Durations()
        durations.counts[bisect_left(LIMITS, seconds)] += 1
        durations.seconds += seconds

    def durations(self) -> Mapping[Kind, Durations]:
        """Return latencies by method and path, excluding watches, which last as long as their clients want."""
        found: defaultdict[Kind, Durations] = defaultdict(Durations)
        for (method, path, _), durations in self.answers.items():
            if path != _WATCH:
                found[method, path].add(durations)
        return found

    def summary(self) -> Mapping[str, object]:
        """Return the read and write latency histograms, and the number of 5xx responses."""
        reads, writes = Durations(), Durations()
        for kind, durations in self.durations().items():
            if kind in _READS:
                reads.add(durations)
            elif kind in _WRITES:
                writes.add(durations)
        failures = sum(sum(one.counts) for (_, _, status), one in self.answers.items() if status >= 500)
        return {"limits": LIMITS, "reads": reads.counts, "writes": writes.counts, "failures": failures}
