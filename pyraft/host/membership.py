"""Members: a group's current membership, its target membership, and the transitions between them.

A membership change is logged as a goal: the target set of voters and learners. The current leader works towards it, one
Raft configuration change at a time (`replica.steps`), so it continues if the leader or the requesting node dies:

    new members ─> learners ─> (caught up) ─> one joint change to the voters of the goal ─> goal reached

Invariants:
    - The effect of applying an entry depends only on the log, so it is the same on every member.
    - An id belongs to one log forever: a removed id is remembered and never reused.
    - Each Raft configuration change names the membership version that it is based on, and is refused if another change
      came first. `version` increases with each change.

Addresses are stored only so that a new member can find the others, and affect no decision. Each node reports its
current address itself (`pyraft.host.net.nodes`).

Source: thesis §4.1 to §4.3; etcd's learners; braft change_peer.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from types import MappingProxyType
from typing import Final, NamedTuple

from pyraft.disk.identity import MAX_ID
from pyraft.host.errors import MembersChangedError
from pyraft.util.errors import ChangeRefusedError
from raftpb import ConfState

_ENDED_GOALS: Final = 8
"""How many outcomes of finished membership changes are kept for callers that wait for them."""
_PRIORITY_BOUND: Final = 2**31

ENDED_UNSEEN: Final = "it ended unseen, while this node was catching up"
"""The outcome reported for a change that is too old to be remembered; it may or may not have succeeded."""


@dataclass(frozen=True, slots=True)
class Goal:
    """The target membership of a change. `addresses` holds the addresses of the new members."""

    voters: frozenset[int]
    learners: frozenset[int] = frozenset()
    addresses: Mapping[int, str] = field(default_factory=dict)
    version: int | None = None
    """The `Members.version` that this goal is based on; None accepts any version."""
    patience: int = 0
    """The timeout in ticks for learners to catch up, after which the leader abandons the goal; 0 means no limit."""
    priorities: Mapping[int, int] | None = None
    """All nonzero leader priorities, or None if they do not change. They take effect as soon as the goal is set."""

    def encode(self) -> bytes:
        """Serialize the goal as JSON."""
        addresses = {str(id): address for id, address in sorted(self.addresses.items())}
        more = [] if self.priorities is None else [_encode_priorities(self.priorities)]
        parts = [sorted(self.voters), sorted(self.learners), addresses, self.version, self.patience, *more]
        return json.dumps(parts).encode()

    @staticmethod
    def decode(data: bytes) -> Goal:
        """Parse the output of `encode`. Raises ChangeRefusedError for invalid data."""
        try:
            voters, learners, addresses, version, patience, *more = json.loads(data)
            (priorities,) = map(_decode_priorities, more) if more else (None,)
            known = {int(id): str(address) for id, address in addresses.items()}
            wanted = None if version is None else int(version)
            voting, learning = frozenset(map(int, voters)), frozenset(map(int, learners))
            return Goal(voting, learning, known, wanted, int(patience), priorities)
        except (ValueError, TypeError, AttributeError, OverflowError, RecursionError):
            raise ChangeRefusedError("expected the members that a group shall have, got something else") from None


def _encode_priorities(priorities: Mapping[int, int]) -> dict[str, int]:
    return {str(id): priority for id, priority in sorted(priorities.items())}


def _decode_priorities(saved: Mapping[str, int]) -> dict[int, int]:
    return {int(id): int(priority) for id, priority in saved.items()}


@dataclass(frozen=True, slots=True)
class Members:
    """A group's membership as of the last applied change. It is part of the replicated state."""

    conf_state: ConfState = field(default_factory=ConfState)
    """The Raft configuration."""
    addresses: Mapping[int, str] = field(default_factory=dict)
    """Each member's address when it joined. Initial members are listed only after a restore or a conversion."""
    goal: Goal | None = None
    """The target membership that the leader works towards; None if no change is in progress."""
    goal_number: int = 0
    """The `version` at which `goal` was set, which also identifies the goal."""
    ended: tuple[tuple[int, str], ...] = ()
    """The latest finished changes, as pairs of goal number and failure reason; the reason is empty on success."""
    removed: frozenset[int] = frozenset()
    """The ids of removed members, which can never be reused."""
    version: int = 0
    """A counter that increases with each configuration change, and when a goal is set or abandoned."""
    priorities: Mapping[int, int] = field(default_factory=dict)
    """The nonzero leader priorities, by id. Among the up-to-date voters, one with the highest priority leads."""
    has_priorities: bool = False
    """True once priorities have ever been set. Only then does the encoding have them."""

    # -- queries

    @property
    def voters(self) -> frozenset[int]:
        """The ids of the voters. During a joint configuration, both the old and the new voters are included."""
        return frozenset((*self.conf_state.voters, *self.conf_state.voters_outgoing))

    @property
    def learners(self) -> frozenset[int]:
        """The members that receive the log but have no vote."""
        return frozenset((*self.conf_state.learners, *self.conf_state.learners_next)) - self.voters

    @property
    def ids(self) -> frozenset[int]:
        """The node ids of all members, both voters and learners."""
        state = self.conf_state
        return frozenset((*state.voters, *state.voters_outgoing, *state.learners, *state.learners_next))

    @property
    def is_joint(self) -> bool:
        """True during a joint configuration."""
        return bool(self.conf_state.voters_outgoing)

    @property
    def leaving(self) -> frozenset[int]:
        """The ids of the members that will leave the group when the joint configuration ends."""
        state = self.conf_state
        return frozenset(state.voters_outgoing) - {*state.voters, *state.learners, *state.learners_next}

    def end_of(self, goal: int) -> str | None:
        """Return the outcome of the membership change whose number is `goal`.

        Returns:
            `None` while the change is in progress, an empty string if it succeeded, or else the reason why it did not.
        """
        if self.goal is not None and self.goal_number == goal:
            return None
        return dict(self.ended).get(goal, ENDED_UNSEEN)

    def check(self, goal: Goal) -> None:
        """Check that the group may change from this membership to a target configuration.

        The check has the same result on every member.

        Args:
            goal: The members that the group should have after the change.

        Raises:
            ChangeRefusedError: The change is not allowed, for example because it would remove the last voter.
        """
        if goal.version is not None and goal.version != self.version:
            raise MembersChangedError(
                f"expected version {self.version} of the members, got {goal.version}: they have changed"
            )
        if not goal.voters:
            raise ChangeRefusedError("this would remove the last voter")
        if both := goal.voters & goal.learners:
            raise ChangeRefusedError(f"{list_ids(both)} cannot be voter and learner at once")
        for id in sorted(goal.voters | goal.learners):
            if not 0 < id <= MAX_ID:
                raise ChangeRefusedError(f"expected an id from 1 to 2^63 - 1, got {id}")
            if id in self.removed | self.leaving:
                raise ChangeRefusedError(
                    f"node {id} was removed from the group, and its id cannot be used again; choose a new one"
                )
            if id not in self.ids and not goal.addresses.get(id):
                raise ChangeRefusedError(f"expected the address of the new member {id}")

    # -- effects of log entries; each returns a new Members

    def found(self, conf_state: ConfState) -> Members:
        """Return a copy of this membership with the configuration `conf_state`, which adds an initial member."""
        return replace(self, conf_state=conf_state, version=self.version + 1)

    def with_goal(self, goal: Goal) -> Members:
        """Return a copy of this membership with `goal` as its target configuration.

        Raises:
            ChangeRefusedError: The group may not change to that configuration.
        """
        self.check(goal)
        version = self.version + 1
        addresses = {**self.addresses, **{id: goal.addresses[id] for id in goal.addresses if id not in self.ids}}
        ended = self.ended
        if self.goal is not None:
            ended = (*ended, (self.goal_number, "another change took its place"))
        now = replace(
            self, goal=goal, goal_number=version, version=version, addresses=addresses, ended=ended[-_ENDED_GOALS:]
        )
        if goal.priorities is not None:
            now = replace(now, goal=replace(goal, priorities=None), priorities=goal.priorities, has_priorities=True)
        return now._end_if_reached()._drop_non_members()

    def without_goal(self, number: int, reason: str) -> Members:
        """Return this membership with change `number` abandoned for `reason`, if that change is still in progress."""
        if self.goal is None or self.goal_number != number:
            return self
        ended = (*self.ended, (number, reason))[-_ENDED_GOALS:]
        return replace(self, goal=None, version=self.version + 1, ended=ended)._drop_non_members()

    def with_configuration(self, conf_state: ConfState) -> Members:
        """Return a copy of this membership with `conf_state`, the result of a Raft configuration change."""
        before = self.ids
        now = replace(self, conf_state=conf_state, version=self.version + 1)
        return replace(now, removed=self.removed | (before - now.ids))._end_if_reached()._drop_non_members()

    def _end_if_reached(self) -> Members:
        """End the goal if it is reached, or has become unreachable."""
        goal = self.goal
        if goal is None:
            return self
        reason = ""
        if gone := (goal.voters | goal.learners) & self.removed:
            reason = f"{list_ids(gone)} was removed meanwhile"
        elif self.is_joint or self.voters != goal.voters or self.learners != goal.learners:
            return self
        return replace(self, goal=None, ended=(*self.ended, (self.goal_number, reason))[-_ENDED_GOALS:])

    def _drop_non_members(self) -> Members:
        """Drop the addresses and priorities of nodes that are neither members nor in the goal."""
        known = self.ids if self.goal is None else self.ids | self.goal.voters | self.goal.learners
        return replace(
            self,
            addresses={id: address for id, address in self.addresses.items() if id in known},
            priorities={id: priority for id, priority in self.priorities.items() if id in known},
        )

    # -- snapshots

    def encode(self) -> bytes:
        """Serialize this membership as JSON bytes. `conf_state` is left out, because a snapshot stores it
        separately.
        """
        return json.dumps(
            {
                "addresses": {str(id): address for id, address in sorted(self.addresses.items())},
                "goal": None if self.goal is None else self.goal.encode().decode(),
                "goal_number": self.goal_number,
                "ended": self.ended,
                "removed": sorted(self.removed),
                "version": self.version,
                **({"priorities": _encode_priorities(self.priorities)} if self.has_priorities else {}),
            }
        ).encode()

    @staticmethod
    def decode(data: bytes, conf_state: ConfState) -> Members:
        """Rebuild a `Members` object from its serialized form.

        Args:
            data: The JSON bytes that `encode` returned.
            conf_state: The Raft configuration (voters and learners), which `data` does not contain.

        Raises:
            ValueError: `data` is not a valid encoding.
        """
        try:
            saved = json.loads(data)
            return Members(
                conf_state,
                {int(id): str(address) for id, address in saved["addresses"].items()},
                None if saved["goal"] is None else Goal.decode(saved["goal"].encode()),
                int(saved["goal_number"]),
                tuple((int(number), str(reason)) for number, reason in saved["ended"]),
                frozenset(map(int, saved["removed"])),
                int(saved["version"]),
                _decode_priorities(saved.get("priorities", {})),
                "priorities" in saved,
            )
        except (KeyError, TypeError, AttributeError, RecursionError, ChangeRefusedError) as error:
            raise ValueError("the members in the snapshot cannot be read") from error


class Context(NamedTuple):
    """The context of a Raft configuration change: the `Members.version` that the change is based on."""

    after: int

    def encode(self) -> bytes:
        """Serialize the context as JSON."""
        return b"[%d]" % self.after

    @staticmethod
    @lru_cache(maxsize=16)  # All groups begin with the same few contexts.
    def decode(data: bytes) -> Context:
        """Parse the output of `encode`. Raises ChangeRefusedError for invalid data."""
        try:
            (after,) = json.loads(data)
            return Context(int(after))
        except (ValueError, TypeError, OverflowError, RecursionError):
            raise ChangeRefusedError("a membership change that no host of this version made") from None


def founding_contexts(founders: Iterable[int]) -> dict[int, bytes]:
    """Return the contexts of a new group's bootstrap entries, by node id in ascending order.

    Each initial member writes these entries independently, so they must be identical everywhere. They hold no
    addresses, since only some members may know of an address change.
    """
    return {id: Context(after).encode() for after, id in enumerate(sorted(founders))}


def list_ids(ids: Iterable[int]) -> str:
    """Format `ids` as a sorted, comma-separated list."""
    return ", ".join(map(str, sorted(ids)))


class Wish(NamedTuple):
    """A membership change as the caller requested it: the nodes to add or remove, and new priorities."""

    add: Mapping[int, str]
    learners: Mapping[int, str]
    remove: frozenset[int]
    priorities: Mapping[int, int] = MappingProxyType({})

    def goal_after(self, members: Members) -> Goal:
        """Return the target membership that results from applying this change to the pending goal, or else to
        `members`.

        Raises ChangeRefusedError if the change contradicts itself or names an unknown node.
        """
        for id in sorted(self.add.keys() | self.learners.keys() | self.remove):
            if (id in self.add) + (id in self.learners) + (id in self.remove) > 1:
                raise ChangeRefusedError(f"{id} cannot be voter and learner, or join and leave, at once")
        goal, state = members.goal, members.conf_state  # without a goal, outgoing voters do not count
        voters = goal.voters if goal is not None else frozenset(state.voters)
        learners = goal.learners if goal is not None else frozenset((*state.learners, *state.learners_next))
        known = members.ids | voters | learners | members.removed  # removing a node again is not an error
        if strangers := self.remove - known:
            raise ChangeRefusedError(f"{', '.join(map(str, sorted(strangers)))}: not a member")
        if self._gives_up(members):
            voters = voters.union(state.voters)
            learners -= voters
        staying = (voters | learners | self.add.keys() | self.learners.keys()) - self.remove
        return Goal(
            (voters | self.add.keys()) - self.learners.keys() - self.remove,
            (learners | self.learners.keys()) - self.add.keys() - self.remove,
            {**(goal.addresses if goal is not None else {}), **self.add, **self.learners},
            members.version,
            priorities=self._priorities_after(members, staying),
        )

    def _gives_up(self, members: Members) -> bool:
        """Return True if this change withdraws more future voters from the pending change than it adds.

        The voters that were to leave then stay, since nobody has asked for a smaller group.
        """
        if members.goal is None:
            return False
        withdrawn = (members.goal.voters - members.voters) & {*self.remove, *self.learners}
        return len(withdrawn) > len(self.add.keys() - members.goal.voters)

    def _priorities_after(self, members: Members, staying: frozenset[int]) -> dict[int, int] | None:
        """Return all nonzero priorities after this change; None if they are unchanged. Raises ChangeRefusedError."""
        for id, priority in self.priorities.items():
            if type(id) is not int or id not in staying:
                raise ChangeRefusedError(f"{id!r} cannot have a priority: not a member")
            if type(priority) is not int or not -_PRIORITY_BOUND <= priority < _PRIORITY_BOUND:
                raise ChangeRefusedError(f"expected a priority as an int in [-2^31, 2^31), got {priority!r:.60}")
        after = {id: priority for id, priority in {**members.priorities, **self.priorities}.items() if priority}
        return None if after == members.priorities else after

    def is_reached(self, members: Members) -> bool:
        """Return True if `members` already reflects this change."""
        return (
            not members.is_joint
            and self.add.keys() <= members.voters
            and self.learners.keys() <= members.learners
            and not self.remove & members.ids
        )

    def is_in(self, goal: Goal | None) -> bool:
        """Return True if reaching `goal` also completes this change."""
        return (
            goal is not None
            and self.add.keys() <= goal.voters
            and self.learners.keys() <= goal.learners
            and not self.remove & (goal.voters | goal.learners)
        )
