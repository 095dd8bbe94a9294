"""Regression seeds for the host simulator: each violates an invariant if a fixed bug returns.

A seed keeps its options and fault kinds, but its schedule changes whenever the host or the generator does. Each bug is
therefore also a mutant in `tests/mutants`, against which other seeds are tried.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from rafttest.host_sim.seeded_run import SeededRun


@dataclass(frozen=True, slots=True)
class HostCase:
    """A run, the invariant that it violated, and the bug behind it."""

    run: SeededRun
    invariant: str
    scenario: str


HOST_CORPUS: Final = (
    HostCase(SeededRun(150), "H6", "a client called a request invalid whose first attempt was applied"),
    HostCase(SeededRun(19), "H10", "a cancelled call cancelled the shutdown, and the group could not be opened again"),
    HostCase(SeededRun(133), "H17", "a group was closed while a thread still used its state machine"),
    HostCase(SeededRun(32), "H3", "the backup of a member that lagged lacked a write"),
    HostCase(SeededRun(61), "H15", "`change` failed with a small `max_request_bytes`"),
    HostCase(SeededRun(83), "H23", "the check passed while a node that had just started did not serve the group"),
    HostCase(SeededRun(136), "H25", "the log of a durable state grew across restarts"),
    HostCase(SeededRun(424260), "H23", "a member was healthy with a snapshot, and lacked what was committed meanwhile"),
    HostCase(SeededRun(960274), "H8", "the check of bounds read entries that the disk had just compacted"),
    HostCase(SeededRun(76), "H25", "entries that had waited for a capture did not count toward the next snapshot"),
    HostCase(SeededRun(408), "H26", "a member was healthy while one long call of `apply` replayed its log"),
    HostCase(SeededRun(56), "H8", "a follower's own snapshot read entries that the leader's had deleted on the disk"),
    HostCase(SeededRun(75), "H15", "the sweep after a newer snapshot deleted a backup before it was opened"),
    HostCase(SeededRun(110), "H15", "the copy for a backup was not held between its rename and its opening"),
    HostCase(SeededRun(341), "H14", "the leader's snapshot replaced a durable state while a thread synced it"),
    HostCase(SeededRun(30), "H25", "the check of idle members gave up before the copy for a backup had expired"),
)
