"""Corpus: seeds of simulated hosts that once broke a law. Each long run begins with them, and each has a test.

A seed keeps its options and kinds of faults, but gives the same schedule only until the host or the generator changes.
So each fault also has a test of its own.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from rafttest.host_sim.seeded_run import SeededRun


@dataclass(frozen=True, slots=True)
class HostCase:
    """Run, the law that it broke, and the reason."""

    run: SeededRun
    law: str
    scenario: str


HOST_CORPUS: Final = (
    HostCase(
        SeededRun(9),
        "H8",
        "a promise of 2^60 ticks was stored as a number that the next start refused (`tests/host/test_promises.py`)",
    ),
)
