"""Lease options: seeds with lease-based reads, without the events that break the assumptions of a lease (S17).

A lease depends on clocks. It runs for `election_tick - 2` ticks of the leader after the sending of a heartbeat. Each
node that answered the heartbeat gives no vote for at least `election_tick - 1` of its own ticks. So a lease is safe if
no clock is faster than another by more than the quotient of the two numbers. These events break the assumption, and are
left out:

    pauses that a node does not notice           a clock stands still while others continue
    removed leaders that continue to lead        no other node keeps a promise for them
    check-quorum off on a node that uses leases  `Config` refuses it

Campaigns are allowed, because a node that keeps a promise refuses them. Pre-vote and the way of reading may differ
between nodes, because a group is changed node by node. Then the nodes that ask a quorum keep promises too, with or
without check-quorum. In some seeds one knob of the lease is off, and S17 is not checked (`options.LEASE_KNOBS_OFF`).

In some seeds nodes pause and notice it: they call `end_lease`, as an application must.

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
"""Mean ticks between two such events: a lease is wrong for a moment only, in a leader that is cut off."""
_STALL_TICKS: Final = 10
_MARGIN: Final = 0.8
"""Share of the bound that clocks use; the rest covers that the length of a tick is a whole number of moments."""


def with_leases(options: Options, random: Random) -> Options:
    """Add reads by lease to the options of a seed; clocks differ as much as they may, or not at all."""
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
    """Add pauses that end the lease. The ticks that they hold up are lost: a burst would use up a promise."""
    intervals = {**options.intervals, "pause": _STALL_TICKS}
    return replace(options, stalls=True, ticks_come_late=False, delay=TICK, intervals=intervals)
