"""The caller's side of a membership change: check it, propose its goal, wait for it, and confirm it.

The leader's side is in `pyraft.host.replica.steps`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace

from pyraft.disk.identity import normalize_address
from pyraft.host.base.lifecycle import REMOVED
from pyraft.host.base.requests import Kind
from pyraft.host.errors import MembersChangedError
from pyraft.host.membership import ENDED_UNSEEN, Goal, Members, Wish, list_ids
from pyraft.host.replica.driver import Driver
from pyraft.util.errors import ChangeRefusedError, NotServedError


class Change:
    """The steps of `Group.change`, on the functions with which that group reads, proposes and probes."""

    def __init__(
        self,
        driver: Driver,
        read: Callable[[], Awaitable[None]],
        request: Callable[[bytes, Kind], Awaitable[bytes]],
        probe: Callable[[frozenset[int], Sequence[Collection[int]]], Awaitable[list[str]]],
        reachable: Callable[[], set[int]],
        address_of: Callable[[int], str],
    ) -> None:
        self.driver = driver
        self.read = read
        self.request = request
        self.probe = probe
        self.reachable = reachable
        self.address_of = address_of

    async def _commit_no_op(self) -> None:
        """Commit an entry that changes nothing: END_GOAL for the unused goal number 0. Raises NotServedError."""
        await self.request((0).to_bytes(8), Kind.END_GOAL)

    async def confirm(self) -> None:
        """Wait until the group can elect a leader without the removed members. Raises NotServedError.

        This commits a no-op, so that a quorum learns that the change is committed.
        """
        try:
            await self._commit_no_op()
        except NotServedError as error:
            reason = f"the members have changed, but do not switch off yet those who left: {error.reason}"
            raise NotServedError(reason, may_still_happen=True) from error.__cause__

    async def reach(self, wish: Wish, number: int, seconds: float) -> None:
        """Wait until the membership change `wish`, logged as goal `number`, is complete. Raises like `Group.change`."""

        def is_done() -> bool:
            nonlocal number
            members = self.driver.members
            if wish.is_reached(members):
                return True
            if self.driver.life.is_removed:
                raise NotServedError(f"{REMOVED}, and does not hear how the change ends", may_still_happen=True)
            if wish.is_in(members.goal):
                number = members.goal_number  # may belong to a later change that includes this one
                return False
            reason = members.end_of(number)
            if reason == ENDED_UNSEEN:
                raise NotServedError(f"the change may have been made: {reason}", may_still_happen=True)
            if reason:
                raise ChangeRefusedError(reason)
            return True  # the change completed, and another one has followed

        await self.driver.membership.wait_for(is_done, seconds)

    async def set_goal(self, wish: Wish, version: int | None, catch_up_ticks: int, force: bool) -> int:
        """Propose the target membership (the goal) that results from `wish`; return the goal's number."""
        checked_voters = None  # Without this, frequent other changes could make a slow check start over forever.
        while True:
            await self.read()
            members = self.driver.members
            if version not in (None, members.version):
                raise MembersChangedError(f"expected version {members.version} of the members, got {version}")
            goal = replace(wish.goal_after(members), patience=catch_up_ticks)
            if members.goal is not None and wish.priorities and not (wish.add or wish.learners or wish.remove):
                goal = replace(goal, patience=members.goal.patience)  # keep the pending change's catch-up timeout
            members.check(goal)
            self._check_addresses(wish, members)
            if members.goal is not None and goal == replace(members.goal, version=goal.version):
                return members.goal_number  # Setting it again would make the leader's current step obsolete.
            if not force and goal.voters != checked_voters and await self._check_quorum(members, goal):
                checked_voters = goal.voters
            answer = await self.request(goal.encode(), Kind.SET_GOAL)
            number, refusal = int.from_bytes(answer[:8]), answer[8:].decode()
            if number:
                return number
            if self.driver.members.version == members.version:
                raise ChangeRefusedError(refusal)
            if version is not None:
                raise MembersChangedError(refusal)  # without a `version`, the loop retries with the new membership

    def _check_addresses(self, wish: Wish, members: Members) -> None:
        """Raise ChangeRefusedError if a new member has the address of another current or joining member."""
        added = {
            id: address for id, address in {**wish.add, **wish.learners}.items() if id not in members.ids and address
        }
        goal = members.goal or Goal(frozenset())
        coming = {id: address for id, address in goal.addresses.items() if id in goal.voters | goal.learners}
        taken = {id: self.address_of(id) for id in members.ids} | {**coming, **added}
        for id, address in added.items():
            for other in sorted(taken.keys() - wish.remove - {id}):
                if taken[other] == address:
                    raise ChangeRefusedError(f"member {other} is at {address} already")

    async def _check_quorum(self, members: Members, goal: Goal) -> bool:
        """Raise ChangeRefusedError if the change removes or demotes a voter and leaves no working quorum.

        Voters that are not members yet count as reachable. Return True if the quorum had to store a write, and did.
        """
        if members.voters <= goal.voters:
            return False
        if members.goal is not None and members.goal.voters == goal.voters:  # An earlier change chose these voters.
            return False
        able = goal.voters & (self.reachable() | (goal.voters - members.ids))
        if 2 * len(able) <= len(goal.voters):
            raise ChangeRefusedError(
                f"of the {len(goal.voters)} voters that would be left only {len(able)} can be reached from here, which "
                f"is no quorum; start or remove node {list_ids(goal.voters - able)} first, or force it"
            )
        if goal.voters - members.voters or len(goal.voters) == 1:
            return False  # The change itself waits until new voters have caught up, or until the sole voter leads.
        try:
            await self._commit_no_op()  # In an idle group, even a broken voter has the whole log.
        except NotServedError as error:
            raise NotServedError(error.reason, may_still_happen=False) from error.__cause__
        if not await self.driver.membership.check_quorum_stores(members, goal.voters, self.reachable):
            return False
        has_led_them = self.driver.leader == self.driver.id and self.driver.leader in goal.voters
        if not has_led_them and (faults := await self.probe(goal.voters, [()])):
            raise ChangeRefusedError(
                f"the voters that would be left have no quorum: {'; '.join(faults)}; repair that first, or force it"
            )
        return True


def normalized(addresses: Mapping[int, str] | None) -> dict[int, str]:
    """Return the addresses in canonical form. Raises ChangeRefusedError for an invalid address."""
    try:
        return {id: normalize_address(address) if address else "" for id, address in (addresses or {}).items()}
    except ValueError as error:
        raise ChangeRefusedError(str(error)) from None
