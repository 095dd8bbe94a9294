"""Group: the methods of one group on this node.

    propose         apply a request on all members, and return the reply of this one
    read            wait until the state here contains all writes that were acknowledged before the call
    change          add members, remove them, or change their roles
    transfer        make another voter the leader
    campaign        begin an election now
    upgrade         put a newer version of the state machine into force
    snapshot        write the state to disk now

You can call them on any member. Each call ends with a result, or with an error that says what is known.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from numbers import Integral
from typing import Any, cast

from pyraft.host.base import forks
from pyraft.host.base.announcements import HOST, PRIORITIES
from pyraft.host.base.arguments import check_by_id, check_id, check_ids, check_is_number, check_type
from pyraft.host.base.client_number import ClientNumber, check_number
from pyraft.host.base.lifecycle import REMOVED
from pyraft.host.base.requests import Kind
from pyraft.host.errors import (
    ChangeRefusedError,
    MembersChangedError,
    NotLeaderError,
    NotServedError,
    RemovedError,
    VersionError,
)
from pyraft.host.identity import normalize_address
from pyraft.host.membership import ENDED_UNSEEN, Goal, Members, Wish, list_ids
from pyraft.host.options import GroupOptions
from pyraft.host.replica.driver import Driver
from pyraft.host.replica.requests.outbox import Pending, W
from pyraft.host.replica.status import GroupStatus as GroupStatus  # noqa: PLC0414
from pyraft.host.snapshots.archive import About, pack
from pyraft.host.versions import HasVersions, Versions, VersionStatus, levels_of

logger = logging.getLogger(__name__)

_COMMAND = Kind.COMMAND
_SHUTTING_DOWN = "this node is shutting down"


@dataclass(frozen=True, slots=True)
class NodeAddresses:
    """The addresses of a node for other nodes and for clients; empty if unknown."""

    address: str
    client_address: str


class Group:
    """One member of a group. All methods are called on the host's event loop; `pyraft.host.threads` serves others."""

    def __init__(
        self,
        driver: Driver,
        options: GroupOptions,
        tick_seconds: float,
        reachable: Callable[[], set[int]],
        addresses: Callable[[int], NodeAddresses],
        cluster: str = "",
        versioned: HasVersions | None = None,
        hears: Callable[[int], bool] = lambda _: True,
    ) -> None:
        """Use `Host.open_group`."""
        forks.own(self)
        self.driver = driver
        self.options = options
        self._tick_seconds = tick_seconds
        self._reachable = reachable
        self._addresses = addresses
        self._cluster = cluster
        self._life = driver.life
        self._requests = driver.requests
        self._versioned = versioned
        self._hears = hears

    # -- insight

    @property
    def closed(self) -> str:
        """The reason why the group is closed, or has failed; empty while it serves."""
        return self._life.reason

    @property
    def name(self) -> str:
        """The name under which it was opened."""
        return self.driver.name

    @property
    def members(self) -> Members:
        """The members, as far as applied here."""
        return self.driver.members

    @property
    def leader(self) -> int:
        """The id of the leader; 0 if none is known here."""
        return self.driver.leader

    @property
    def term(self) -> int:
        """The term that this node is in."""
        return self.driver.basic_status().term

    @property
    def is_removed(self) -> bool:
        """True if this node was removed from the group. It serves no requests, but still informs members that do not
        know this yet.
        """
        return self._life.is_removed

    def announce(self, name: str, level: int = 1) -> None:
        """Tell the members that this node supports the feature `name`, up to `level`; 0 withdraws it. This holds until
        the group is closed here, so call it after each `open_group`.

        Raises ValueError unless the name is short printable ASCII, and the level is in [0, 2^63); TypeError;
        NotServedError if the group is closed.
        """
        self._check_open()
        self.driver.sender.announce(name, level)

    def supported(self, name: str) -> int:
        """Return the level of `name` that all members support: the lowest that one of them has announced.

        Learners count, and so do nodes that are being added. The level is 0 for a member that has not announced the
        name, runs a release without announcements, or has not connected since this node started. A member that is down
        counts with what it announced last. The answer is this node's view: never use it in `apply`.
        """
        return min((levels.get(name, 0) for levels in self.announcements().values()), default=0)

    def announcements(self) -> dict[int, dict[str, int]]:
        """Return the levels that `supported` looks at, by member and name."""
        members = self.members
        coming = members.goal.voters | members.goal.learners if members.goal is not None else frozenset()
        return {id: dict(self.driver.replica.announced(id)) for id in sorted(members.ids | coming)}

    def status(self) -> GroupStatus:
        """Return the status. Never raises."""
        return self.driver.status()

    def why_unfit(self, id: int = 0) -> str:
        """Return why the group cannot count on member `id`, by default this node; empty if it can. It sends nothing.

        A member is fit if it serves the group, knows a leader, reaches a quorum, and applies within an election timeout
        what the leader commits. Of another member it is known whether it is connected, and what it says of itself; one
        of release 0.3 or before says nothing.
        """
        driver, reachable = self.driver, self._reachable()
        if id not in (0, driver.id):
            if id not in reachable:
                return "it is not connected"
            id = int(id)  # it is equal to an id, but compiled code takes no 2.0 for it
            if not self._hears(id) or (driver.replica.network.announced(HOST, id) and not driver.replica.announced(id)):
                return "it has not opened the group"
            return "it has not applied what the leader has committed" if driver.replica.is_behind(id) else ""
        if reason := driver.applier.why_waiting or driver.fitness.why_unfit():
            return reason
        return "" if 2 * len(self.members.voters & reachable) > len(self.members.voters) else "no quorum can be reached"

    # -- requests

    async def propose(
        self, data: bytes, *, client: ClientNumber | None = None, term: int = 0, forward: bool = True
    ) -> bytes:
        """Apply `data` on the state machines of all members; return the reply of this node's.

        `client`: the client's session (`register_client`) and the number of the request. If the client sends it again,
        also to another node, it is applied once and gets the first reply. `term`: apply the request only if its entry
        is created in this term; use it for decisions that a leader makes. `forward=False`: raise NotLeaderError if this
        node is not the leader.

        Raises NotServedError (also NotLeaderError, TermChangedError), SessionExpiredError, RemovedError; ValueError if
        `data` is too long, TypeError if it is not bytes.
        """
        if term or type(term) is not int or client is not None:
            self._check_names(term, client)
        self._check(data, forward)
        pending = self._requests.submit(data, _COMMAND, term, client)
        try:  # as `_request`, without the cost of a second coroutine
            return await pending.done
        except BaseException:
            self._requests.outbox.forget(pending)
            del pending  # Its future has the error, whose traceback has this frame: that would be a cycle.
            raise

    async def propose_all(self, requests: Sequence[bytes], *, term: int = 0) -> list[bytes]:
        """Propose several requests, which are applied in this order; other requests may come between them. Return their
        replies. Raises as `propose`, for the first one that failed. If others were applied, or may be, that is a
        NotServedError with `may_still_happen`.
        """
        self._check_names(term)
        requests = list(requests)
        limit = self._requests.max_bytes
        for data in requests:
            if type(data) is not bytes or len(data) > limit:
                self._check(data)
        if not requests:
            return []
        self._check_serving()
        series = self._requests.submit_all(requests, term)
        try:
            await series.done
        finally:
            self._requests.outbox.forget_all(series)
        if not series.errors:
            return series.replies
        failures = [series.errors[position] for position in sorted(series.errors)]
        applied = len(requests) - len(failures)
        unclear = [one for one in failures if not isinstance(one, NotServedError) or one.may_still_happen]
        if (applied or unclear) and failures[0] not in unclear:
            text = f"{applied} of {len(requests)} requests were applied; another was not: {failures[0]}"
            raise NotServedError(text, may_still_happen=True) from failures[0]
        try:
            raise failures[0]
        finally:
            del series, failures, unclear  # They have the error, as in `propose`.

    def submit(self, data: bytes) -> None:
        """Propose `data` and do not wait for the outcome. The node tries until the request is applied or the group is
        closed. It also gives up if it was disconnected so long that the group deleted its session.

        Raises NotServedError if too many requests wait, RemovedError, ValueError if it is too long.
        """
        self._check(data)
        self._requests.submit_and_forget(data)

    async def register_client(self) -> int:
        """Register a client session and return its number. If there are more than `GroupOptions.max_client_sessions`,
        the group deletes the one that was unused for the longest time. Raises as `propose`.
        """
        return int.from_bytes(await self._request(self._registration(), Kind.REGISTER_CLIENT))

    async def read(self, *, max_age: float = 0.0, forward: bool = True) -> None:
        """Wait until the state machine on this node contains all writes that were acknowledged on any node before the
        call.

        `max_age`: accept a state that is up to so many seconds old; `math.inf` accepts any. `forward=False`: as in
        `propose`. When the call returns, no thread saves or replaces the state. Raises NotServedError, RemovedError.
        """
        self._check_serving(forward)
        if max_age:
            check_is_number("max_age", max_age)
        if max_age > 0 and asyncio.get_running_loop().time() - self._requests.reads.fresh_at <= max_age:
            if not self.driver.applier.is_readable:
                await self.driver.applier.wait_readable()
            return
        await self._requests.read()
        while self._requests.reads.is_state_torn:  # A request has failed since this reader was let in.
            await self.driver.applier.wait_for_undo()

    def begin_read(self, *, forward: bool = True) -> asyncio.Future[None]:
        """Start a `read`; return a future that is done when `read` would return. Raises as `read`."""
        self._check_serving(forward)
        return self._requests.read()

    def begin_request(
        self, done: W, data: bytes, client: ClientNumber | None = None, kind: Kind = Kind.COMMAND
    ) -> Pending[W]:
        """Take a request, if this node leads, whose outcome `done` takes, without a task. Raises as `propose`."""
        if kind is not _COMMAND:
            kind = Kind(kind)
        if client is not None and type(client) is not ClientNumber:
            self._check_names(0, client)
        self._check(data, False, kind)
        return self._requests.submit_for(done, data, kind, client)

    def begin_registration(self, done: W) -> Pending[W]:
        """Have `done` take the number of a new client session, in 8 bytes; as `begin_request`."""
        return self.begin_request(done, self._registration(), kind=Kind.REGISTER_CLIENT)

    def forget_request(self, pending: Pending[W]) -> None:
        """Drop a request whose outcome nobody wants any more."""
        check_type("pending", pending, Pending, "what begin_request has returned")
        self._requests.outbox.forget(pending)

    def _registration(self) -> bytes:
        """Return how many client sessions the group keeps, and a number that no other process has used."""
        return self.options.max_client_sessions.to_bytes(4) + self._requests.nonce.to_bytes(8)

    async def _request(self, data: bytes, kind: Kind) -> bytes:
        """Propose a request of the host's own."""
        self._check(data, True, kind)
        pending = self._requests.submit(data, kind)
        try:
            return await pending.done
        finally:
            self._requests.outbox.forget(pending)
            del pending  # As in `propose`.

    # -- versions

    @property
    def versions(self) -> Versions | None:
        """The versions that this node's state machine knows; None if it has no attribute `versions`."""
        return None if self._versioned is None else self._versioned.versions

    def version_status(self) -> VersionStatus | None:
        """Return the version in force here, and those that the members know; None if the state machine has none."""
        if self._versioned is None:
            return None
        return self._status_of(self._versioned.versions, self._versioned.version)

    def level_status(self) -> VersionStatus | None:
        """As `version_status`, for the level of a service's own formats; None if the state machine has none."""
        levels = levels_of(self._versioned)
        return None if levels is None else self._status_of(levels, cast(Any, self._versioned).format_level)

    def _status_of(self, versions: Versions, current: int) -> VersionStatus:
        members = {id: levels.get(versions.name, 0) for id, levels in self.announcements().items()}
        return VersionStatus(current, versions.newest, members)

    async def require_version(self, version: int) -> None:
        """Return if `version` or a later one is in force: call it before you propose a request of that version.

        Raises VersionError if it is not; otherwise as `read`.
        """
        if self._versioned is not None and self._versioned.version >= version:
            return
        await self.read()
        if self._versioned is None:
            raise VersionError(f"this needs version {version}, but the state machine of group {self.name} has none")
        if self._versioned.version < version:
            raise VersionError(
                f"this needs version {version}, and group {self.name} is at {self._versioned.version}: start the new "
                "program on all members, then run `pyraft upgrade`"
            )

    async def upgrade(self, to: int | None = None) -> int:
        """Put version `to` into force, by default the newest that this node knows; return the version in force. From
        then on no member can run an older program. Nothing happens if the group is at that version, or beyond.
        Without `to`, the level of a service also rises to the highest that all members have announced.

        Raises ChangeRefusedError unless all members have announced the version; otherwise as `propose`.
        """
        version = await self._raise_version(to)
        levels, status = levels_of(self._versioned), self.level_status()
        if to is None and levels and status and (level := min(status.members.values(), default=0)) > status.current:
            await self.propose(levels.request(level))
        return version

    async def _raise_version(self, to: int | None) -> int:
        if to is not None:
            check_number("the version", to)
        if self._versioned is None:
            raise ChangeRefusedError(f"the state machine of group {self.name} has no versions")
        await self.read()
        status = self.version_status()
        assert status is not None
        to = status.newest if to is None else to
        if to <= status.current:
            return status.current
        if lacking := status.lacking(to):
            raise ChangeRefusedError(
                f"members {lacking} have not announced version {to}: start the new program there, or remove them"
            )
        await self.propose(self._versioned.versions.request(to))
        if self._versioned.version < to:
            await self.read()  # a snapshot may be replacing the state
        if self._versioned.version < to:
            raise ChangeRefusedError(
                f"the upgrade was applied, but the state machine's version is still {self._versioned.version}: its "
                "apply must ask versions.requested(data), and raise it"
            )
        return to

    # -- membership

    async def change(
        self,
        *,
        add: Mapping[int, str] | None = None,
        learners: Mapping[int, str] | None = None,
        remove: Collection[int] = (),
        priorities: Mapping[int, int] | None = None,
        version: int | None = None,
        force: bool = False,
        catch_up_seconds: float = 0.0,
        wait: bool = True,
        seconds: float = 60.0,
    ) -> Members:
        """Change the members, and return the new ones. `add` become voters, `learners` become learners, and `remove`
        leave for ever. `add` and `learners` map ids to addresses; for existing members the address may be empty.

        One call can add and remove several nodes. New voters first catch up as learners, then one joint configuration
        change replaces the voters. If the leader or this node dies, the next leader continues the change. `version`:
        refuse the change if the members have changed since (`Members.version`). `catch_up_seconds`: how long the leader
        waits for learners to catch up before it gives up; 0 for as long as it takes. `wait=False`: return as soon as
        the change is in the log. `force`: do it even if the voters that would be left cannot be reached from here and
        so may never decide anything, or if a failed request waits for a learner in `remove` that may have acknowledged
        it. `seconds`: how long to wait; the change goes on afterwards.

        `priorities`: new leader priorities by id; those of the others stay, and the default is 0. Of the voters that
        keep up, one with the highest leads. The first priority needs all members to run a release that has them.

        Once it has returned, those who have left can be switched off; if this node is one of them, ask another first.

        Raises ChangeRefusedError, NotServedError, RemovedError; TypeError before anything is changed.
        """
        _check_timeout(seconds)
        check_is_number("catch_up_seconds", catch_up_seconds)
        _check_timeout(catch_up_seconds, "catch_up_seconds")
        for name, given in (("add", add), ("learners", learners), ("priorities", priorities)):
            check_by_id(name, given or {})
        check_ids("remove", remove)
        check_type("version", version or 0, Integral, "an int")
        wish = Wish(_normalized(add), _normalized(learners), frozenset(remove), dict(priorities or {}))
        patience = 0 if catch_up_seconds == math.inf else int(catch_up_seconds / self._tick_seconds + 0.999)
        leaving = wish.remove if version in (None, self.members.version) else frozenset()
        with self.driver.applier.removing(leaving, bool(force)):
            number = await self._set_goal(wish, version, patience, force)
        if not wait:
            return self.members
        await self._reach(wish, number, seconds)
        members = self.members
        if not self.is_removed:
            await self._confirm()
        return members

    async def _confirm(self) -> None:
        """Return once the group can elect a leader without those who left. Raises NotServedError.

        Commits a no-op (no goal has the number 0), so that a quorum learns that the change was committed.
        """
        try:
            await self._request((0).to_bytes(8), Kind.END_GOAL)
        except NotServedError as error:
            reason = f"the members have changed, but do not switch off yet those who left: {error.reason}"
            raise NotServedError(reason, may_still_happen=True) from error.__cause__

    async def _reach(self, wish: Wish, number: int, seconds: float) -> None:
        """Return once `wish`, for which goal `number` was set, holds. Raises as `change`."""

        def is_done() -> bool:
            nonlocal number
            members = self.members
            if wish.is_reached(members):
                return True
            if self.is_removed:
                raise NotServedError(f"{REMOVED}, and does not hear how the change ends", may_still_happen=True)
            if wish.is_in(members.goal):
                number = members.goal_number  # perhaps that of a later change, which leads here as well
                return False
            reason = members.end_of(number)
            if reason == ENDED_UNSEEN:
                raise NotServedError(f"the change may have been made: {reason}", may_still_happen=True)
            if reason:
                raise ChangeRefusedError(reason)
            return True  # it held, and something else has followed

        reason = "the change is in the log and goes on; it waits for new members to catch up, or for a quorum"
        await self.driver.membership.wait_for(is_done, seconds, reason)

    async def _set_goal(self, wish: Wish, version: int | None, patience: int, force: bool) -> int:
        """Put what `wish` leads to into the log; return the number of the goal."""
        while True:
            await self.read()
            members = self.members
            if version not in (None, members.version):
                raise MembersChangedError(f"expected version {members.version} of the members, got {version}")
            goal = replace(wish.goal_after(members), patience=patience)
            if members.goal is not None and wish.priorities and not (wish.add or wish.learners or wish.remove):
                goal = replace(goal, patience=members.goal.patience)  # that change goes on as it was asked for
            members.check(goal)
            if goal.priorities is not None and not members.has_priorities:
                self._check_priorities_known()
            self._check_addresses(wish, members)
            if not force:
                self._check_quorum(members, goal)
            answer = await self._request(goal.encode(), Kind.SET_GOAL)
            number, refusal = int.from_bytes(answer[:8]), answer[8:].decode()
            if number:
                return number
            if self.members.version == members.version:
                raise ChangeRefusedError(refusal)
            if version is not None:
                raise MembersChangedError(refusal)  # without a version, look at the new members

    def _check_priorities_known(self) -> None:
        """Raise ChangeRefusedError unless all members, and those who are being added, can apply priorities."""
        if old := [id for id in self.announcements() if not self.driver.replica.host_announces(id, PRIORITIES)]:
            raise ChangeRefusedError(
                f"node {list_ids(old)} has not announced that it knows leader priorities: start it with this release, "
                "or remove it"
            )

    def _check_addresses(self, wish: Wish, members: Members) -> None:
        """Raise ChangeRefusedError if a new member is said to be where another one is, or will be."""
        said = {
            id: address for id, address in {**wish.add, **wish.learners}.items() if id not in members.ids and address
        }
        goal = members.goal or Goal(frozenset())
        coming = {id: address for id, address in goal.addresses.items() if id in goal.voters | goal.learners}
        taken = {id: self._addresses(id).address for id in members.ids} | {**coming, **said}
        for id, address in said.items():
            for other in sorted(taken.keys() - wish.remove - {id}):
                if taken[other] == address:
                    raise ChangeRefusedError(f"member {other} is at {address} already")

    def _check_quorum(self, members: Members, goal: Goal) -> None:
        """Raise ChangeRefusedError if a voter would leave, and those left that can be reached would be no quorum."""
        if members.voters <= goal.voters:
            return
        able = goal.voters & (self._reachable() | (goal.voters - members.ids))
        if 2 * len(able) <= len(goal.voters):
            raise ChangeRefusedError(
                f"of the {len(goal.voters)} voters that would be left only {len(able)} can be reached from here, which "
                "is no quorum; start the others, or force it"
            )

    # -- leadership, snapshots, the end

    async def transfer(self, to: int = 0, *, seconds: float = 2.0) -> int:
        """Transfer leadership to voter `to`; 0: to the voter with the longest log, if this node leads. Return the new
        leader.

        It first waits for a voter that is catching up. Raises ChangeRefusedError if that is impossible, NotServedError
        if it has not happened after `seconds`.
        """
        check_id("to", to or 0)
        _check_timeout(seconds)
        self._check_serving()
        return await self.driver.transfers.transfer(to, seconds)

    async def campaign(self, *, seconds: float = 5.0) -> int:
        """Begin an election on this node now, without waiting for a timeout; return the leader once one is known.

        That may be another node: members that hear a leader do not vote, so use `transfer` to replace one that works.
        Raises ChangeRefusedError if this node may not campaign, NotServedError if no leader is known after `seconds`.
        """
        check_is_number("seconds", seconds)
        _check_timeout(seconds)
        self._check_serving()
        return await self.driver.elections.elect(float(seconds))

    async def snapshot(self, *, seconds: float = 60.0) -> int:
        """Write a snapshot of the state to disk now, and compact the log; return the index of the snapshot.

        Raises NotServedError if it takes longer.
        """
        _check_timeout(seconds)
        self._check_open()
        return await self.driver.applier.snapshot(None if seconds is None else float(seconds))

    async def backup(self, *, max_age: float = 0.0) -> AsyncGenerator[bytes, None]:
        """Yield the state piece by piece, as an archive: write it to a file (`pyraft.host.backup.save`), or send it
        elsewhere. `pyraft restore` founds a new cluster from it.

        It has all writes that were acknowledged on any node before the first piece was asked for. `max_age`: as in
        `read`; `math.inf` takes whatever this node has, also without a quorum or after its removal.

        Raises NotServedError, RemovedError; OSError, SnapshotDamagedError: what was written is useless then.
        """
        self._check_open()
        if max_age != math.inf:
            try:
                await self.read(max_age=max_age)
            except NotServedError as error:
                self._check_open()
                way_out = "max_age=math.inf takes the state of this node, which may lack acknowledged writes"
                raise NotServedError(f"no backup: {error.reason}; {way_out}", may_still_happen=False) from error
        if not self.members.ids:
            raise NotServedError("no backup: this node has received nothing of the group", may_still_happen=False)
        try:
            with await self.driver.sender.files.open_files() as reader:
                pieces = pack(reader, About(self._cluster, self.name))
                while piece := await self._life.scope.workers.run(lambda: next(pieces, b"")):
                    yield piece
        except (OSError, RuntimeError):  # a closed host has no threads
            self._check_open()
            raise

    async def close(self, reason: str = "this node is shutting down") -> None:
        """Close the group, and wait without a time limit. Prefer `Host.close_group`."""
        self._life.close(str(reason or _SHUTTING_DOWN))  # an empty reason would mean that the group still serves
        await self._life.wait_closed()

    def abandon(self) -> None:
        """Begin to close the group, and do not wait."""
        self._life.close(f"group {self.name} is closed here")

    def _check(self, data: bytes, forward: bool = True, kind: Kind = Kind.COMMAND) -> None:
        """Refuse a request that could not be encoded later, when it would be the host's failure, or is not served."""
        if not isinstance(data, bytes):
            raise TypeError(f"expected a request of bytes, got {type(data).__name__}")
        limit = self._requests.max_bytes
        if len(data) > limit and (kind is Kind.COMMAND or not self._requests.fits_messages(len(data))):
            whose = "" if limit == self.options.max_request_bytes else ", by `Limits.message_bytes` of another member"
            raise ValueError(f"a request of {len(data)} bytes; the limit is {limit}{whose}")
        self._check_serving(forward)

    @staticmethod
    def _check_names(term: int, client: ClientNumber | None = None) -> None:
        """Validate term and client."""
        check_number("term", term)
        if client is not None and not isinstance(client, ClientNumber):
            raise TypeError(f"expected client as a ClientNumber, got {type(client).__name__}")

    def _check_serving(self, forward: bool = True) -> None:
        forks.check(self)
        driver = self.driver
        if self._life.refusal:
            if self._life.is_removed:
                raise RemovedError(REMOVED)
            raise NotServedError(self._life.refusal, may_still_happen=False) from self._life.cause
        if not forward and driver.leader != driver.id:
            if driver.is_resting:  # the leader that it names may have gone
                driver.wake()
            where = self._addresses(self.leader)
            raise NotLeaderError(self.leader, where.address, where.client_address)

    def _check_open(self) -> None:
        forks.check(self)
        self._life.check_open()


def _check_timeout(seconds: float | None, name: str = "seconds") -> None:
    """Raise TypeError or ValueError before the call has any effect. None waits for ever, as in `asyncio.timeout`."""
    if seconds is not None:
        check_is_number(name, seconds)
        if isinstance(seconds, float) and math.isnan(seconds):  # it would put all timers of the loop out of order
            raise ValueError(f"{name} is nan; expected a number")


def _normalized(addresses: Mapping[int, str] | None) -> dict[int, str]:
    """Return addresses in their one spelling. Raises ChangeRefusedError."""
    try:
        return {id: normalize_address(address) if address else "" for id, address in (addresses or {}).items()}
    except ValueError as error:
        raise ChangeRefusedError(str(error)) from None
