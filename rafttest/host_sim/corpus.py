"""Corpus: seeds of simulated hosts that once broke a law. Each long run begins with them, and each has a test.

A seed gives the same schedule only until the generator changes, and is then removed. Other tests check each fault
directly. The faults were: first entries that depended on the addresses that a founding member knew
(`tests/host/test_membership.py`), and a host that continued without its log (`tests/host/test_log_failures.py`).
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


_LATER: Final = ("silence", "no-space", "clocks", "timings", "notes")
"""Faults that there were not when these seeds failed."""

HOST_CORPUS: Final = (
    HostCase(
        SeededRun(638, without=_LATER),
        "H12",
        "an old copy of a directory was started so often that it was taken for the original: a limit of hosts, which "
        "the generator respects now",
    ),
    HostCase(
        SeededRun(2327, without=_LATER),
        "H4",
        "the only member of the second group lost its directory, so the group began again: the generator spares it now",
    ),
    HostCase(
        SeededRun(3611, without=("durable", *_LATER)),
        "H10",
        "a leader that was removed stopped leading before the only voter left knew of it, and refused to vote for its "
        "shorter log; now it leads until another node does",
    ),
    HostCase(
        SeededRun(1214, without=("interrupt", *_LATER), until=9),
        "H12",
        "a leader lost its directory before it had applied anything, and its last heartbeat arrived afterwards: the "
        "law took that for the new, empty node's; now whoever led is noted when its process ends",
    ),
)
