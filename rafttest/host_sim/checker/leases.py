"""Leases: when a leader may answer a read without asking a quorum.

A stale read needs a wrong lease, an election, a write and a read within a moment. The wrong lease alone is much more
frequent, so every read by lease is checked for it.
"""

from __future__ import annotations

from pyraft.host import Members
from rafttest.host_sim.calls.settings import Settings
from rafttest.host_sim.checker.history import Report


class Leases:
    """What the nodes have promised and which terms have had a leader, as the simulation knows it."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self._promised: dict[int, float] = {}
        """The longest promise of any process of each node. A leader may not have heard of its latest process yet."""
        self._last_terms: dict[str, int] = {}

    def note_process(self, node: int, settings: Settings) -> None:
        """Node `node` starts with these options."""
        self._promised[node] = max(self._promised.get(node, 0.0), _promise_seconds(settings))

    def note_leader(self, group: str, term: int) -> None:
        """Some node leads `term`."""
        self._last_terms[group] = max(self._last_terms.get(group, 0), term)

    def check_read(self, group: str, leader: int, term: int, members: Members, settings: Settings) -> None:
        """The leader of `term`, which has these members and options, answers a read by its lease."""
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
    """Return how long a process with these options gives no vote after a message of its leader, at least."""
    options = settings.group
    if not options.lease_reads and not options.promise_lease:
        return 0.0
    # The first tick may come at once, and the others a quarter of a tick early.
    return round((options.election_ticks - 1.25) * settings.tick_seconds, 6)
