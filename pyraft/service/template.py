"""Template: replicas that all have the same settings, with a list of addresses in place of ids.

An id belongs to a directory, so a replica with an empty one is a new node. It starts as a joiner.

    founding     the first listed replica founds alone, once every other listed one has answered that it waits too
    roles        listed replicas vote; others stay learners
    serving      the state begins only when a majority of the list votes
    refusals     with fewer voters than that, nobody is served or added while a listed replica is of another cluster
    replacing    a joiner at the address of a member that is not connected takes its place, in one change

So whatever is acknowledged is in the directory of a listed replica, and while that replica has data, or is silent, no
second cluster is founded. Nothing is deleted, and nobody is removed by time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from pyraft.host import ChangeRefusedError, Group, Host, Members, NotServedError, RemovedError
from pyraft.service.levels import raise_at_founding
from pyraft.service.machine import Machine
from pyraft.service.settings import Settings

logger = logging.getLogger(__name__)

_ASK_TICKS: Final = 5
_PAUSE_TICKS: Final = 2
_CHECK_TICKS: Final = 10
_LOG_TICKS: Final = 20
"""A reason to wait is logged when it has lasted so long: replicas never start at the same moment."""
_RECOVER: Final = (
    "Only if the volumes of a quorum are lost for good: stop all replicas, run `pyraft recover` on the remaining "
    "directory with the longest log, and start them again. Writes that only the lost volumes had are gone then"
)


class Template:
    """How one replica enters the cluster, and lets others in."""

    def __init__(self, host: Host, group: Group, machine: Machine, settings: Settings) -> None:
        self._host = host
        self._group = group
        self._machine = machine
        self._listed = settings.listed
        self._may_found = settings.new_cluster
        self._answers: dict[str, str] | None = None
        """The listed replicas that did not say in the last round that they wait too; None before the first."""
        self._refusals: dict[str, str] | None = None
        """The listed replicas that have refused this volume in the last round; None before the first."""
        self._has_role = False
        """This replica has had its role, with no change under way, since the start. It does not become False again: one
        replacement that stalls must not take all replicas out of service."""

    @property
    def has_majority(self) -> bool:
        """True if as many members vote as are a majority of the list."""
        return 2 * len(self._group.members.conf_state.voters) > len(self._listed)

    def may_serve(self, has_begun: bool) -> bool:
        """Return True if calls may be served, and the state may begin. A cluster that has begun goes on with fewer
        voters than a majority of the list, as when the list was lengthened, unless another one is among the listed.
        """
        return self.has_majority or (has_begun and self._refusals == {})

    async def allow_serving(self, has_begun: Callable[[], bool]) -> None:
        """Return when `may_serve` holds. Raises NotServedError after the time of a request."""
        await self.raise_first_level()
        clock = asyncio.get_running_loop().time
        end = clock() + self._group.options.request_seconds
        while not self.may_serve(has_begun()):
            if clock() >= end or self._group.closed:
                raise NotServedError(self._group.closed or self.problem(has_begun()), may_still_happen=False)
            await asyncio.sleep(self._host.options.tick_seconds)

    async def enter(self) -> None:
        """Found the cluster or be let in, and take this replica's role and keep it, until cancelled or removed."""
        host, tick = self._host, self._host.options.tick_seconds
        while not host.cluster_id:
            self._answers = await host.ask_to_join()
            if not self._answers and self._may_found and host.address == self._listed[0] and await host.found():
                logger.info("all listed replicas are empty: this one has founded a new cluster")
            elif not host.cluster_id:
                await asyncio.sleep(_ASK_TICKS * tick)
        while True:
            try:
                # A request to add its successor may have been under way when this volume came back.
                if not self._has_role or self._is_leaving():
                    await self._group.read()
                    self._has_role |= await self._take_role()
            except RemovedError:
                return
            except (NotServedError, ChangeRefusedError) as error:
                logger.debug("this replica has to wait for its role: %s", error)
            await asyncio.sleep((_CHECK_TICKS if self._has_role else _PAUSE_TICKS) * tick)

    def _is_leaving(self) -> bool:
        goal = self._group.members.goal
        return goal is not None and self._host.node not in goal.voters | goal.learners

    async def look_for_refusals(self, on_refusal: Callable[[], None]) -> None:
        """Ask the listed replicas whether they accept this volume while it knows of too few voters, until cancelled."""
        while True:
            if self.has_majority:
                self._refusals = {}
            elif self._host.cluster_id:
                self._refusals = await self._host.find_refusals()
                if self._refusals:
                    on_refusal()
            await asyncio.sleep((1 if self._refusals is None else _CHECK_TICKS) * self._host.options.tick_seconds)

    async def _take_role(self) -> bool:
        """Return True if this replica has its role; otherwise ask for the change that is missing, if any."""
        me, members = self._host.node, self._group.members
        if me not in members.ids:
            return False
        is_listed, goal = self._host.address in self._listed, members.goal
        change = partial(self._group.change, version=members.version, wait=False)
        if goal is None or me in goal.voters | goal.learners:
            if is_listed and me in (members.learners if goal is None else goal.learners):
                # It has a predecessor only if it has joined under another address.
                before = self._others_at(self._host.address, me, members) - self._host.reachable()
                await change(add={me: ""}, remove=before)
                return False
        elif successors := self._others_at(self._host.address, me, members) & (goal.voters | goal.learners):
            # The old volume is back before its successor has taken over, which would be awaited for ever.
            votes = me in members.voters
            await change(add={me: ""} if votes else {}, learners={} if votes else {me: ""}, remove=successors)
            return False
        return not is_listed or (goal is None and not members.is_joint)

    async def add(self, id: int, address: str, version: int) -> None:
        """On a member: add a joiner, in place of whoever was at its address. Raises as `Group.change`.

        `version`: of the members when it asked. An older request could remove the joiner's own successor.
        """
        await self.raise_first_level()
        if not self.may_serve(has_begun=True):  # with it, whichever cluster is quicker would be the one that serves
            raise NotServedError(self.problem(has_begun=True), may_still_happen=False)
        members = self._group.members
        before = self._others_at(address, id, members)
        if connected := before & self._host.reachable():
            raise ChangeRefusedError(
                f"node {min(connected)} is connected at that address: give each replica its own PYRAFT_ADVERTISE"
            )
        votes = bool(before & (members.voters if members.goal is None else members.goal.voters))
        joiner = {id: address}
        await self._group.change(
            add=joiner if votes else {}, learners={} if votes else joiner, remove=before, version=version, wait=False
        )

    async def raise_first_level(self) -> None:
        """Put the newest level into force while the founder of a new cluster is alone. Raises as `Group.propose`."""
        if self._group.members.ids == {self._host.node} and not self._machine.cluster:
            await raise_at_founding(self._group)

    def _others_at(self, address: str, id: int, members: Members) -> frozenset[int]:
        """Return the members, and those that are being added, that are at `address` besides node `id`."""
        goal = members.goal
        ids = members.ids if goal is None else members.ids | goal.voters | goal.learners
        return frozenset(one for one in ids - {id} if self._host.addresses_of(one).address == address)

    # -- why it waits

    async def log_problems(self, problem: Callable[[], str]) -> None:
        """Log each reason to wait that lasts, once, until cancelled."""
        before = logged = ""
        while True:
            await asyncio.sleep(_LOG_TICKS * self._host.options.tick_seconds)
            now = problem()
            if now == before != logged:
                logger.log(logging.WARNING if now else logging.INFO, "%s", now or "this replica is ready")
                logged = now
            before = now

    def problem(self, has_begun: bool) -> str:
        """Return why this replica is not ready, for whom it waits, and what the operator can do; empty if it is."""
        host, group = self._host, self._group
        members = group.members
        if not host.cluster_id:
            return self._why_outside()
        refusals = [peer.problem for peer in host.peers().values() if peer.refuses_directory]
        if host.node not in members.ids:  # it may have no peers
            refusals += (self._refusals or {}).values()
        reachable = host.reachable()
        has_leader = group.leader in reachable  # a learner remembers a leader that is gone
        if group.is_removed or (refusals and not has_leader):
            reason = "it was replaced or removed" if group.is_removed else refusals[0]
            return (
                f"the cluster refuses this volume, that of node {host.node} ({reason}). Mount the volume that has "
                "taken its place, or an empty one, and restart the replica. Keep this one until you have seen that the "
                "cluster has your data"
            )
        halves = filter(None, (members.conf_state.voters, members.conf_state.voters_outgoing))
        if not has_leader and any(2 * len(reachable.intersection(half)) <= len(half) for half in halves):
            advice = _RECOVER if host.node in members.voters else "The voters that run say what else can be done"
            return f"there is no quorum; start the voters that cannot be reached: {self._away(members)}. {advice}"
        if host.node not in members.ids:
            return (
                f"this replica was let in, and waits for the leader's log at {host.address}: check that "
                "PYRAFT_ADVERTISE leads to it. Only if every listed replica goes on saying "
                "this, or that it is empty, and none had data: the founder's volume was lost, so empty all volumes"
            )
        if not self.may_serve(has_begun):
            if self._refusals:
                return (
                    f"another cluster answers at {', '.join(self._refusals)}, which PYRAFT_FOUNDERS lists, and "
                    "clusters cannot be merged. Choose the one whose data shall stay, and restart the replicas of the "
                    "others with empty volumes; or correct the list"
                )
            if has_begun:
                return "fewer replicas vote than a majority of PYRAFT_FOUNDERS, so this one is asking the others"
            voting = {host.addresses_of(id).address for id in members.voters}
            missing = ", ".join(address for address in self._listed if address not in voting)
            return f"no call is served until a majority of PYRAFT_FOUNDERS votes: start {missing}, with empty volumes"
        if not self._has_role:
            away = self._away(members)
            advice = f". Start the replicas that are not connected, with their volumes or empty ones: {away}"
            return "this replica waits for a leader, and for changes of members to end" + (advice if away else "")
        return "" if has_begun else "the cluster is about to begin serving"

    def _why_outside(self) -> str:
        if self._answers is None:
            return "this replica is empty, and is asking the others"
        if self._answers:
            answers = "; ".join(f"{address}: {answer}" for address, answer in self._answers.items())
            return (
                f"this replica is empty, and waits for {answers}. Start those that are down, and correct the others: "
                "a quorum of members adds it, and a new cluster is founded only when all of PYRAFT_FOUNDERS answer "
                "that they are empty. If a member runs, its log and its /-/ready say why it does not add this replica"
            )
        if not self._may_found:
            return (
                "all listed replicas are empty, and PYRAFT_NEW_CLUSTER forbids a new cluster: mount their volumes, "
                "restore a backup, or unset it to begin without data"
            )
        return f"all listed replicas are empty; this one waits for {self._listed[0]} to found the cluster"

    def _away(self, members: Members) -> str:
        """Return the present and future voters that cannot be reached, each with the reason."""
        voters = members.voters if members.goal is None else members.voters | members.goal.voters
        peers = self._host.peers()
        away = [(id, peers[id]) for id in sorted(voters) if id in peers and not peers[id].connected]
        return "; ".join(f"node {id} at {peer.address} ({peer.problem or 'not connected'})" for id, peer in away)
