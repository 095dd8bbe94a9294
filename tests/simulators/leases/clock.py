"""Decides which node may tick next, given the bound on clock drift that leases assume.

`pyraft.core.lease` assumes that n - 2 ticks of a leader take no longer than n - 1 ticks of any other node, where n is
`election_tick`. As a rule for ordering ticks: between a tick of node A and the (n - 2)th tick of A after it, no other
node ticks more than n - 1 times. Apart from that, the nodes may tick in any order.
"""

from __future__ import annotations

from typing import Final

Clock = tuple[tuple[tuple[int, ...], ...], ...]
"""`clock[a][b]` counts the ticks of b in each of the last n - 2 intervals between ticks of a. The last one is open."""

NODES: Final = 3


def begin(election_tick: int) -> Clock:
    """Return the clock table before any node has ticked."""
    return tuple(tuple((0,) * _intervals(election_tick) for _ in range(NODES)) for _ in range(NODES))


def may_tick(clock: Clock, node: int, election_tick: int) -> bool:
    """Return True if the node with the zero-based index `node` may tick next."""
    return all(sum(clock[a][node]) < election_tick - 1 for a in range(NODES) if a != node)


def tick(clock: Clock, node: int) -> Clock:
    """Return the clock table after a tick of `node`."""
    made = []
    for a, others in enumerate(clock):
        if a == node:
            made.append(tuple((*intervals[1:], 0) for intervals in others))
        else:
            row = list(others)
            row[node] = (*row[node][:-1], row[node][-1] + 1)
            made.append(tuple(row))
    return tuple(made)


def _intervals(election_tick: int) -> int:
    return max(1, election_tick - 2)
