"""Latencies: a histogram of the times that requests have taken on this node."""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate
from math import inf
from time import monotonic
from typing import Final

BOUNDS: Final = [0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0]
"""The upper bounds of the buckets, in seconds. A list, because mypyc 2.4.1 cannot unpack a Final tuple of floats."""
_EDGES: Final[list[float]] = [-inf, *BOUNDS, inf]


def now() -> float:
    """Return the clock for latencies, in seconds. The event loop's is too coarse: uvloop counts milliseconds."""
    return monotonic()


class Latencies:
    """The latencies of one kind of request."""

    def __init__(self) -> None:
        self._counts = [0] * (len(BOUNDS) + 1)
        self._total_seconds = 0.0
        self._bucket = 0
        """The bucket of the last request. Requests finish in batches, so the next one usually needs no search."""
        self._lower = self._upper = 0.0

    def observe(self, seconds: float) -> None:
        """Count a request that has taken `seconds`."""
        if seconds <= self._lower or seconds > self._upper:
            self._bucket = bucket = bisect_left(BOUNDS, seconds)
            self._lower, self._upper = _EDGES[bucket], _EDGES[bucket + 1]
        self._counts[self._bucket] += 1
        self._total_seconds += seconds

    def as_dict(self, kind: str) -> dict[str, int]:
        """Return the counts by name, such as `reads`, `read_microseconds`, `reads_within_250_us`."""
        counts = {f"{kind}s": sum(self._counts), f"{kind}_microseconds": round(self._total_seconds * 1e6)}
        for bound, count in zip(BOUNDS, accumulate(self._counts), strict=False):
            counts[f"{kind}s_within_{round(bound * 1e6)}_us"] = count
        return counts
