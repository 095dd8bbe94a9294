"""A breadth-first search over all events from one state, until no new state appears or the depth limit is reached."""

from __future__ import annotations

from dataclasses import dataclass

from pyraft import Role
from tests.simulators.leases.group import GroupState, Move, Setting, act, events
from tests.simulators.leases.key import key


@dataclass(frozen=True, slots=True)
class Found:
    """The result of a search. `schedule` holds the events that lead to a violation, or is empty if there is none."""

    states: int
    depth: int
    """The depth, in events, up to which every state was checked. After a violation, the length of `schedule`."""
    schedule: tuple[Move, ...]
    is_complete: bool
    """True if the search has exhausted all reachable states."""


def broken(state: GroupState) -> str:
    """Describe how `state` violates the lease invariant, or return "" if the invariant holds."""
    for id, part in enumerate(state.parts, start=1):
        core = part.core
        runs = core.lease.until > core.ticks and not core.lease.is_transferred
        if core.role is not Role.StateLeader or not runs:
            continue
        for other, later in enumerate(state.parts, start=1):
            if later.core.role is Role.StateLeader and later.core.term > core.term:
                return (
                    f"{other} leads term {later.core.term} while {id}, leader of term {core.term}, may answer by lease "
                    f"for {core.lease.until - core.ticks} ticks"
                )
    return ""


def search(
    setting: Setting,
    first: GroupState,
    depth: int,
    most_states: int,
) -> Found:
    """Check every state that is reachable from `first` in at most `depth` events.

    Stop at the first violation, or after `most_states` states.
    """
    seen = {key(setting, first)}
    came: list[tuple[int, Move | None]] = [(-1, None)]
    frontier = [(0, first)]
    for level in range(1, depth + 1):
        following: list[tuple[int, GroupState]] = []
        for position, state in frontier:
            for event in events(setting, state):
                after = act(setting, state, event.node, event)
                if after is None:
                    continue
                name = key(setting, after)
                if name in seen:
                    continue
                seen.add(name)
                came.append((position, event))
                if broken(after):
                    return Found(len(seen), level, _schedule(came), False)
                following.append((len(came) - 1, after))
            if len(seen) > most_states:
                return Found(len(seen), level - 1, (), False)
        frontier = following
        if not frontier:
            return Found(len(seen), level, (), True)
    return Found(len(seen), depth, (), False)


def _schedule(came: list[tuple[int, Move | None]]) -> tuple[Move, ...]:
    """Return the events that lead to the most recently found state."""
    made: list[Move] = []
    position, event = came[-1]
    while event is not None:
        made.append(event)
        position, event = came[position]
    return tuple(reversed(made))
