"""The initial states and the settings of a lease search.

Each initial state is the result of a short, ordinary history that is not designed to break a lease.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from pyraft import Role
from pyraft.core.types import LEASE_BASED
from raftpb.message import ConfState, Snapshot, SnapshotMetadata
from tests.simulators.leases import clock
from tests.simulators.leases.group import IDS, Budget, GroupState, Move, Setting, act, decoded, first_part

_UNUSED_BUDGET: Final = Budget(9, 9, 9, 9, 9, 9)

Knobs = dict[str, object]
LEASES: Final[Knobs] = {"read_only_option": LEASE_BASED}

VARIANTS: Final[Mapping[str, tuple[Knobs, Knobs, Knobs]]] = {
    "defaults": (LEASES, LEASES, LEASES),
    "no pre-vote": tuple({**LEASES, "pre_vote": False} for _ in IDS),  # type: ignore[dict-item]
    "node by node": (
        LEASES,
        {"promise_lease": True},
        {"promise_lease": True, "check_quorum": False, "pre_vote": False},
    ),
}
"""The three nodes' Config options in each variant. "node by node" is a rolling change of `read_only_option`."""


def setting_of(variant: str, election_tick: int, most_messages: int, **more: object) -> Setting:
    """Return the Setting for `variant`. `more` holds additional Config options for every node."""
    knobs = {id: {**VARIANTS[variant][id - 1], **more} for id in IDS}
    start = Snapshot(b"", SnapshotMetadata(ConfState(IDS), 2, 1))
    return Setting(election_tick, start, knobs, most_messages)


class StartBuilder:
    """Builds an initial state for a search, one event at a time."""

    def __init__(self, setting: Setting) -> None:
        self.setting = setting
        parts = tuple(first_part(setting, id) for id in IDS)
        self.state = GroupState(parts, (), clock.begin(setting.election_tick), _UNUSED_BUDGET)

    def do(self, kind: str, node: int, message: bytes = b"", target: int = 0) -> None:
        """Do one event. Raises ValueError if the node refuses it."""
        after = act(self.setting, self.state, node, Move(kind, node, _UNUSED_BUDGET, message, target))
        if after is None:
            raise ValueError(f"{kind} {node} is refused")
        self.state = after

    def deliver_all(self) -> None:
        while self.state.wire:
            message = self.state.wire[0]
            self.do("deliver", decoded(message).to, message)

    def lose_all(self) -> None:
        self.state = self.state._replace(wire=())

    def tick_all(self, count: int = 1, loses: bool = False) -> None:
        """Tick every node `count` times. After each round, deliver all messages, or drop them if `loses` is set."""
        for _ in range(count):
            for node in IDS:
                self.do("tick", node)
            if loses:
                self.lose_all()
            else:
                self.deliver_all()

    def elect(self, node: int) -> None:
        """Elect `node` as the leader, and deliver all resulting messages."""
        if self.setting.election_tick < 3:
            raise ValueError("an election_tick below 3 leaves no lease")
        while any(part.core.promise.ticks_left for part in self.state.parts):
            self.tick_all(loses=True)
        self.do("campaign", node)
        self.deliver_all()
        if self.state.parts[node - 1].core.role is not Role.StateLeader:
            raise ValueError(f"node {node} is not elected")

    def ready(self, budget: Budget) -> GroupState:
        """Return the built state, with `budget` as the search's event budget."""
        return self.state._replace(budget=budget)


def _elected(s: StartBuilder) -> None:
    s.elect(1)
    s.tick_all()


def _quiet(s: StartBuilder) -> None:
    """Drop all messages for as long as a follower's lease promise lasts. The leader has not noticed this yet."""
    _elected(s)
    for _ in range(s.setting.election_tick):
        s.tick_all(loses=True)
        if s.state.parts[0].core.role is not Role.StateLeader:
            break


def _slow_heartbeat(s: StartBuilder) -> None:
    """Elect a leader, and leave its latest heartbeats in flight."""
    _elected(s)
    for node in IDS:
        s.do("tick", node)


def _restarted(s: StartBuilder) -> None:
    _elected(s)
    s.do("restart", 2)


def _transferring(s: StartBuilder) -> None:
    _elected(s)
    s.do("transfer", 1, target=2)


def _rivals(s: StartBuilder) -> None:
    """Let both followers lose touch with the leader and ask for pre-votes."""
    _quiet(s)
    s.do("campaign", 2)
    s.do("campaign", 3)


def _second_leader(s: StartBuilder) -> None:
    """Elect a leader of a later term that the first leader has not heard of."""
    _elected(s)
    s.tick_all(s.setting.election_tick - 1, loses=True)
    while any(part.core.promise.ticks_left for part in s.state.parts[1:]):
        for node in (2, 3):
            s.do("tick", node)
        s.lose_all()
    s.do("campaign", 2)
    for _ in range(20):
        fit = [data for data in s.state.wire if {decoded(data).to, decoded(data).from_} == {2, 3}]
        if not fit:
            break
        s.do("deliver", decoded(fit[0]).to, fit[0])


STARTS: Final[Mapping[str, Callable[[StartBuilder], None]]] = {
    "elected": _elected,
    "quiet": _quiet,
    "rivals": _rivals,
    "slow heartbeat": _slow_heartbeat,
    "restarted": _restarted,
    "transferring": _transferring,
    "second leader": _second_leader,
}


def start(name: str, setting: Setting, budget: Budget) -> GroupState:
    setting.loses_appends = False
    script = StartBuilder(setting)
    STARTS[name](script)
    setting.loses_appends = True
    return script.ready(budget)
