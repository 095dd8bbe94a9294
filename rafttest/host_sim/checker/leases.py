"""Checks that a leader serves a lease read only while its lease is valid.

A stale read requires an invalid lease, an election, a write and a read in quick succession. An invalid lease alone is
far more common, so every lease read is checked for that directly.
"""

from __future__ import annotations

from pyraft.host import Members
from rafttest.host_sim.calls.settings import Settings
from rafttest.host_sim.checker.history import Report


class Leases:
    """Tracks each node's lease promise and each group's latest term with a leader, to validate lease reads."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self._promised: dict[int, float] = {}
        """Each node's longest promise in seconds, over all its restarts: a leader may not know of the latest one
        yet.
        """
        self._last_terms: dict[str, int] = {}

    def note_process(self, node: int, settings: Settings) -> None:
        """Record the lease promise of a process of `node` that starts with `settings`."""
        self._promised[node] = max(self._promised.get(node, 0.0), _promise_seconds(settings))

    def note_leader(self, group: str, term: int) -> None:
        self._last_terms[group] = max(self._last_terms.get(group, 0), term)

    def check_read(self, group: str, leader: int, term: int, members: Members, settings: Settings) -> None:
        """Check a lease read on `leader`: no later term has a leader, and every voter's promise is long enough."""
        what = f"node {leader} answers a read of group {group} by its lease of term {term}"
        last_term = self._last_terms.get(group, 0)
        if last_term > term:
            self._report("H28", f"{what}, and term {last_term} has a leader")
        needed = _promise_seconds(settings)
        for voter in sorted({*members.conf_state.voters, *members.conf_state.voters_outgoing} - {leader}):
            promised = self._promised.get(voter, 0.0)
            if promised < needed:
                self._report("H28", f"{what}, which needs promises of {needed:g} s; voter {voter} gives {promised:g} s")


def _promise_seconds(settings: Settings) -> float:
    """Return the minimum time for which a process with `settings` refuses to vote after hearing from its leader."""
    options = settings.group
    if not options.lease_reads and not options.promise_lease:
        return 0.0
    # The first tick may come at once, and the others a quarter of a tick early.
    return round((options.election_ticks - 1.25) * settings.tick_seconds, 6)
