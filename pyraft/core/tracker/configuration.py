"""The cluster's members, as of the last applied membership change.

    voters=(1 2 3)&&(1 2 4) learners=(5) learners_next=(4)
            incoming outgoing

Outside a joint configuration there are only the incoming voters and the learners. `pyraft.core.confchange` maintains
these invariants: no learner is a voter in either half. `learners_next` holds only outgoing voters that are not
incoming, which become learners when the joint configuration ends. `learners_next` and `auto_leave` are set only in a
joint configuration.

Source: thesis §4.2.1, §4.3; etcd tracker/tracker.go Config.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import final

from mypy_extensions import mypyc_attr

from raftpb.message import ConfState


@final
@mypyc_attr(acyclic=True)
class Configuration:
    """An immutable set of members. Each tuple of ids is sorted and has no duplicates.

    `voters` is the incoming half of a joint configuration, and otherwise all voters. `voters_outgoing` is empty unless
    the configuration is joint. With `auto_leave`, the leader ends the joint configuration automatically.
    """

    __slots__ = ("auto_leave", "learners", "learners_next", "voters", "voters_outgoing")
    __hash__ = None  # type: ignore[assignment]

    def __init__(
        self,
        voters: Iterable[int] = (),
        voters_outgoing: Iterable[int] = (),
        learners: Iterable[int] = (),
        learners_next: Iterable[int] = (),
        auto_leave: bool = False,
    ) -> None:
        self.voters: tuple[int, ...] = _ascending(voters)
        self.voters_outgoing: tuple[int, ...] = _ascending(voters_outgoing)
        self.learners: tuple[int, ...] = _ascending(learners)
        self.learners_next: tuple[int, ...] = _ascending(learners_next)
        self.auto_leave = auto_leave

    def is_joint(self) -> bool:
        """Return True if this is a joint configuration, in which both the old and the new voters must agree."""
        return len(self.voters_outgoing) != 0

    def is_voter(self, id: int) -> bool:
        """Return True if `id` is a voter in the incoming or the outgoing half."""
        return id in self.voters or id in self.voters_outgoing

    def voter_ids(self) -> tuple[int, ...]:
        """Return the sorted ids of all voters, incoming and outgoing."""
        if not self.voters_outgoing:
            return self.voters
        return _ascending(self.voters + self.voters_outgoing)

    def members(self) -> tuple[int, ...]:
        """Return the sorted ids of all voters and learners."""
        return _ascending(self.voters + self.voters_outgoing + self.learners + self.learners_next)

    def conf_state(self) -> ConfState:
        """Return this configuration as a ConfState, the form that snapshots and storages keep."""
        return ConfState(self.voters, self.learners, self.voters_outgoing, self.learners_next, self.auto_leave)

    def __str__(self) -> str:
        """Format as etcd/raft does, with hexadecimal ids: `voters=(1 2)&&(1 2 3) learners=(4) autoleave`."""
        parts = [f"voters={_hex_ids(self.voters)}"]
        if self.voters_outgoing:
            parts[0] += f"&&{_hex_ids(self.voters_outgoing)}"
        if self.learners:
            parts.append(f"learners={_hex_ids(self.learners)}")
        if self.learners_next:
            parts.append(f"learners_next={_hex_ids(self.learners_next)}")
        if self.auto_leave:
            parts.append("autoleave")
        return " ".join(parts)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Configuration):
            return NotImplemented
        return (
            self.voters == other.voters
            and self.voters_outgoing == other.voters_outgoing
            and self.learners == other.learners
            and self.learners_next == other.learners_next
            and self.auto_leave == other.auto_leave
        )

    def __repr__(self) -> str:
        return (
            f"Configuration(voters={self.voters}, voters_outgoing={self.voters_outgoing}, "
            f"learners={self.learners}, learners_next={self.learners_next}, auto_leave={self.auto_leave})"
        )

    def __reduce__(
        self,
    ) -> tuple[type[Configuration], tuple[tuple[int, ...], tuple[int, ...], tuple[int, ...], tuple[int, ...], bool]]:
        return (
            Configuration,
            (self.voters, self.voters_outgoing, self.learners, self.learners_next, self.auto_leave),
        )


def _ascending(ids: Iterable[int]) -> tuple[int, ...]:
    return tuple(sorted(set(ids)))


def _hex_ids(ids: tuple[int, ...]) -> str:
    return "(" + " ".join([f"{member:x}" for member in ids]) + ")"
