"""Options for seeds with lease-based reads. They exclude the events that break a lease's assumptions (S17).

A lease depends on clocks. It lasts `election_tick - 2` of the leader's ticks from the sending of a heartbeat. Each node
that answered the heartbeat promises not to vote for at least `election_tick - 1` of its own ticks. So a lease is safe
if no clock is faster than another by more than the ratio of the two numbers. These cases break the assumptions, and are
excluded:

    pauses that a node does not notice           its clock stands still while the others advance
    removed leaders that continue to lead        no other node keeps a promise for them
    check-quorum off on a node that uses leases  `Config` rejects it

Campaigns are allowed, because a node that is bound by a promise refuses them. Pre-vote and the read mode may differ
between nodes, because a cluster is reconfigured one node at a time. The nodes that use quorum reads then keep promises
too, with or without check-quorum. In some seeds one lease option is off, and a violation of S17 or S18 ends the run
without failing it (`options.LEASE_KNOBS_OFF`).

In some seeds, nodes pause and notice it: they call `end_lease`, as an application must.

Restarts, transfers, membership changes and all other faults still happen.
"""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import Final

from rafttest.sim.core.options import Options
from rafttest.sim.core.schedule import TICK

_SPARED: Final = ("pause",)
_WANTED: Final = {"read": 1, "partition": 60, "client": 1}
"""Mean ticks between these events. They are frequent because a lease bug shows only briefly, on an isolated leader."""
_STALL_TICKS: Final = 10
_MARGIN: Final = 0.8
"""The fraction of the allowed clock drift to use. The rest absorbs the rounding of tick lengths to integers."""


def with_leases(options: Options, random: Random) -> Options:
    """Enable lease-based reads. The clocks either drift within the allowed bound, or do not drift at all."""
    nodes = options.voters + options.spares
    bound = (options.election_tick - 1) / (options.election_tick - 2)
    most = 1 + _MARGIN * (bound - 1)
    rates = tuple(random.uniform(1, most) for _ in range(nodes)) if random.random() < 0.7 else ()
    intervals = {name: ticks for name, ticks in options.intervals.items() if name not in _SPARED}
    return replace(
        options,
        lease_reads=True,
        check_quorum=True,
        step_down_on_removal=True,
        own_knobs=tuple(
            (pre_vote, check_quorum or id not in options.ask_quorum)
            for id, (pre_vote, check_quorum) in enumerate(options.own_knobs, start=1)
        ),
        tick_rates=rates,
        intervals={**intervals, **_WANTED},
    )


def with_stalls(options: Options) -> Options:
    """Add pauses that end the lease. Ticks missed in a pause are dropped, since a burst would expire a promise
    early.
    """
    intervals = {**options.intervals, "pause": _STALL_TICKS}
    return replace(options, stalls=True, ticks_come_late=False, delay=TICK, intervals=intervals)
