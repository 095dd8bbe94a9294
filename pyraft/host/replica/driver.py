"""Driver: the duties of one group on this node.

    requests, reads, messages, ticks ─> RawNode ─> messages, at once ─────────> the other members
                                          └──────> log, in its thread ─> acknowledgements, applying, answers

Ticks and messages move the node at any time; its Readys are taken in the host's turns (`replica.turns`). Writes to
the log are asynchronous: a leader's entries leave for its followers while they are on the way to its own disk. What
says something about the disk waits for it; the core sees to that.

Only the driver uses its parts (`node`, `outbox`, `state` and so on); tests and tools may look at them. The rest of the
host reads its properties and gives it commands, each of which schedules the turn that it needs.

Source: docs/ready.md; thesis §10.2.1.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial

from pyraft import (
    AbortedRead,
    BasicStatus,
    CampaignRefusal,
    ConfChangeError,
    Config,
    DropReason,
    Duties,
    ForwardedProposalDroppedError,
    LogWrite,
    NodeProxy,
    Peer,
    ProgressState,
    ProposalDroppedError,
    RandomSource,
    RawNode,
    ReadState,
    SnapshotStatus,
    SoftState,
    Status,
    StepError,
)
from pyraft.host.base.requests import ClientNumber, Kind
from pyraft.host.base.workers import as_error
from pyraft.host.errors import ChangeRefusedError, NotServedError
from pyraft.host.log.writer import LogError
from pyraft.host.machine import Listener
from pyraft.host.membership import Members, founding_contexts
from pyraft.host.options import GroupOptions
from pyraft.host.replica import digests
from pyraft.host.replica.access import Mode
from pyraft.host.replica.admission import Admission
from pyraft.host.replica.announcements import (
    BEHIND,
    DRAINING,
    ENTRY_REQUESTS,
    HOST,
    PROMISE,
    REQUEST_BYTES,
    Levels,
    with_level,
)
from pyraft.host.replica.batching import Batching
from pyraft.host.replica.commit_notices import CommitNotices
from pyraft.host.replica.core_config import core_config
from pyraft.host.replica.digests import Digests
from pyraft.host.replica.election_clock import ElectionClock
from pyraft.host.replica.fitness import Fitness
from pyraft.host.replica.flag import Flag
from pyraft.host.replica.group_log import GroupLog, Log
from pyraft.host.replica.handover import Handover
from pyraft.host.replica.leadership import Leadership
from pyraft.host.replica.lease_clock import LeaseClock
from pyraft.host.replica.lifecycle import Lifecycle, Phase
from pyraft.host.replica.machine_owner import MachineOwner
from pyraft.host.replica.network import Network
from pyraft.host.replica.outbox import Outbox, Pending, Series, W
from pyraft.host.replica.pace import CALL_SECONDS, MOST_REQUESTS, Pace
from pyraft.host.replica.probes import Probes
from pyraft.host.replica.promises import Promises
from pyraft.host.replica.reads import Reads
from pyraft.host.replica.retries import Retries
from pyraft.host.replica.signs_of_life import SignsOfLife
from pyraft.host.replica.snapshots.loading import Loaded
from pyraft.host.replica.snapshots.making import Snapshots
from pyraft.host.replica.state import Registered
from pyraft.host.replica.status import GroupStatus
from pyraft.host.replica.steps import Steps, best_voter, needed_from
from pyraft.host.replica.turns import ApplyError, Turns
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotReader, SnapshotStore
from raftpb import ConfChangeV2, ConfState, Entry, EntryType, Message, Snapshot
from raftpb.enums import MSG_APP, MSG_APP_RESP, MSG_HEARTBEAT, MSG_HEARTBEAT_RESP, MSG_PROP, MSG_SNAP

logger = logging.getLogger("pyraft.host.driver")

REMOVED = "this node has been removed from the group"
_REPLAYING = Phase.REPLAYING  # looked up once
_APPLYING = Mode.APPLYING
_SIGNS_OF_LIFE = (MSG_HEARTBEAT, MSG_HEARTBEAT_RESP)
_REFUSED = "group %s: a membership change was refused: %s"


class Driver(Duties):
    """The node of one group, its log, its state, and all who wait for either."""

    def __init__(
        self,
        group: int,
        name: str,
        id: int,
        nonce: int,
        *,
        loaded: Loaded,
        snapshots: SnapshotStore,
        log: Log,
        network: Network,
        life: Lifecycle,
        turns: Turns,
        options: GroupOptions,
        tick_seconds: float,
        founders: Collection[int] | None,
        listener: Listener | None = None,
        random: RandomSource | None = None,
        make_node: Callable[[Config], RawNode | NodeProxy] = RawNode,
    ) -> None:
        """Go on from what was `loaded`; `founders` only with an empty log, on each founding member alike."""
        patience = max(1, round(options.request_seconds / tick_seconds))
        self.group = group
        self.name = name
        self.id = id
        self.storage = storage = loaded.storage
        self.state = loaded.state
        self.outbox = Outbox(id, nonce, options, patience)
        self.nonce = nonce
        self.forget = self.outbox.forget
        """Drop a request whose outcome nobody wants any more."""
        self.reads = Reads(id, nonce, options.max_reads, patience)
        hard_state, _ = storage.initial_state()
        self.leadership = Leadership(id, name, listener if listener is not None else Listener(), hard_state.term)
        self.digests = Digests()
        self.members_changed = Flag()
        self.life = life
        self.replayed = life.settled
        self.dropped_proposals = 0
        self.is_removed = self.is_resting = False
        """`is_resting`: no time passes for the group (`pyraft.host.runtime.rest`)."""
        self.has_leases = options.lease_reads or options.promise_lease
        self.last_leader = 0
        """The leader that was known last, also while there is none."""
        self.was_told_to_campaign = False
        """`campaign` was called since the last tick: pre-votes are not those of a timeout."""
        self.suspended = ""
        """The reason why this node neither votes nor serves (`pyraft.host.runtime.doubts`); empty if it does."""
        self.max_request_bytes = options.max_request_bytes
        """The longest request that this node proposes and every member takes."""
        self.options = options
        self._network = network
        self._turns = turns
        self._held_reads: list[ReadState] = []
        """Reads that the core has answered while a snapshot is being installed."""
        self._kept: list[Message] = []
        """Messages that wait until a membership change is durable."""
        self._replay_to = hard_state.commit
        self.log = GroupLog(group, log, turns, hard_state)
        self.node = make_node(core_config(id, name, loaded, options, random))
        self._make_timers(tick_seconds, patience)
        if founders is not None:
            self.node.bootstrap([Peer(peer, context) for peer, context in founding_contexts(founders).items()])
        self._driven = turns.add(self.node, storage, self)
        self.machine_owner = MachineOwner(self.state, life.scope, self._driven.pause_applying, self._resume)
        self.snapshots = Snapshots(
            group, self.machine_owner, storage, log, snapshots, life, options, self._needed_from, self.wake
        )
        self._start()

    def _make_timers(self, tick_seconds: float, patience: int) -> None:
        """Make the parts that keep time: for leases, for membership changes, and for what is slow."""
        options, timeout = self.options, self.options.election_ticks
        self._lease_clock = LeaseClock(tick_seconds, options)
        self._promises = Promises(self.name, self.node, tick_seconds, options)
        self._levels: Levels = {BEHIND: 1, PROMISE: self._promises.own} if self._promises.own else {BEHIND: 1}
        self._fitness = Fitness(timeout, self._replay_to)
        self._is_asking_leader = False
        self._steps = Steps(self.id, options.learner_margin, timeout, self.name, self.is_behind)
        self._retries = Retries(self.node, self.outbox, self.reads, timeout, tick_seconds)
        self._admission = Admission(self.name, self.node, self.state, self.outbox, patience)
        self._handover = Handover(self.id, self.name, self.node, timeout, tick_seconds, self.is_behind)
        self._election_clock = ElectionClock(self.node, timeout)
        self._batching = Batching(self.outbox, options.batch_seconds, self.wake)
        self._probes = Probes()
        self._notices = CommitNotices(partial(self._network.send, self.group))
        self._signs = SignsOfLife(self.id, timeout)
        self._pace = Pace(self.name, tick_seconds, timeout)
        self._others_requests = MOST_REQUESTS
        """The requests that an entry may have for the slowest member."""
        self._clock = asyncio.get_running_loop().time

    def _start(self) -> None:
        """Register what to do at the end, and begin to replay the log."""
        life = self.life
        life.on_failure(partial(self.leadership.notify, "failed"))
        life.on_stop(self._stop)
        life.on_release(self._release)
        life.on_closed(partial(self.leadership.notify, "closed"))
        life.advance(Phase.REPLAYING)
        self._network.announce(self.group, self._levels)
        self._on_members_changed(Members())
        self._note_replayed()
        self.wake()

    # -- what others may know

    @property
    def members(self) -> Members:
        """The members, as far as applied here."""
        return self.state.members

    @property
    def leader(self) -> int:
        """The id of the leader; 0 if none is known."""
        return self.leadership.leader

    @property
    def term(self) -> int:
        """The term that the node is in."""
        return self.node.basic_status().term

    @property
    def applied(self) -> int:
        """The index of the last entry that is applied."""
        return self.state.index

    @property
    def fresh_at(self) -> float:
        """The loop's time at which the state was last known to be as new as any."""
        return self.reads.fresh_at

    @property
    def is_readable(self) -> bool:
        """True if no thread saves or replaces the state."""
        return self.machine_owner.access.mode is _APPLYING

    @property
    def write_ticks(self) -> int:
        """Ticks for which writes to the log have been under way without one of them ending."""
        return self.log.ticks_under_way

    @property
    def is_unfit_to_lead(self) -> bool:
        """True if this node's disk is slow now, or has made it give up leadership not long ago."""
        return self.log.ticks_under_way >= self.options.election_ticks or self._handover.is_unfit

    @property
    def is_awaited(self) -> bool:
        """True if requests or reads wait here."""
        return bool(len(self.outbox) or len(self.reads))

    @property
    def is_catching_up(self) -> bool:
        """True from the start until this node has applied what its leader has committed."""
        return not self._fitness.was_fit and self._fitness.is_behind(self.state.index)

    def is_behind(self, id: int) -> bool:
        """Return True if member `id` has announced that it does not keep up."""
        return BEHIND in self.announced(id)

    def why_unfit(self) -> str:
        """Return why the others cannot count on this member; empty if they can."""
        if reason := self.life.reason or (REMOVED if self.is_removed else self.suspended):
            return reason
        if not self.leadership.leader:
            return "no leader is known"
        if self.life.phase is _REPLAYING:
            return "it still replays its log"
        if self._fitness.is_behind(self.state.index):
            return "it has not applied what the leader has committed"
        return "its disk is slow" if self.log.ticks_under_way > self.options.election_ticks else ""

    def basic_status(self) -> BasicStatus:
        """Return that of the core."""
        return self.node.basic_status()

    def core_status(self) -> Status:
        """Return that of the core, with the progress of the members."""
        return self.node.status()

    def status(self) -> GroupStatus:
        """Return the status. Never raises."""
        outbox, reads = self.outbox, self.reads
        why_waiting = outbox.why_waiting if len(outbox) else reads.why_waiting if len(reads) else ""
        return GroupStatus(
            name=self.name,
            leader=self.leader,
            term=self.term,
            applied=self.state.index,
            first_index=self.storage.first_index(),
            snapshot_index=self.storage.snapshot().metadata.index,
            members=self.members,
            is_removed=self.is_removed,
            is_resting=self.is_resting,
            digest_index=self.digests.last[0],
            digest=self.digests.last[1].hex(),
            differing=dict(self.digests.differing),
            waiting_requests=len(outbox),
            waiting_reads=max(0, len(reads) - self._is_asking_leader),
            dropped_proposals=self.dropped_proposals,
            foreign_entries=self.state.foreign_entries,
            why_waiting=self.suspended or why_waiting,
            core=self.node.status(),
            events=self.leadership.events.copy(),
            snapshot_problem=self.snapshots.problem,
        )

    def fits_messages(self, size: int) -> bool:
        """Return True if every member takes a request of the host's own, which `max_request_bytes` does not limit."""
        limits = [self.announced(id).get(REQUEST_BYTES) for id in {self.id, *self.members.ids}]
        return size <= min((limit for limit in limits if limit is not None), default=0)

    def check_open(self, *, may_still_happen: bool = False) -> None:
        """Raise NotServedError if the group has stopped."""
        if self.life.reason:
            raise NotServedError(self.life.reason, may_still_happen=may_still_happen) from self.life.cause

    # -- commands of the application

    def submit(
        self,
        data: bytes,
        kind: Kind = Kind.COMMAND,
        term: int = 0,
        client: ClientNumber | None = None,
    ) -> Pending[asyncio.Future[bytes]]:
        """Queue a request, as `Outbox.add`; `forget` it afterwards. Raises NotServedError if too many wait."""
        pending = self.outbox.add(data, kind, term, client)
        if self.is_resting:  # `wake`, without the cost of its call: each request comes this way
            self._network.wake_group(self.group)
        self._turns.mark(self)
        return pending

    def submit_all(self, requests: list[bytes], term: int) -> Series:
        """Queue requests, as `Outbox.add_all`; `forget_all` of them afterwards."""
        series = self.outbox.add_all(requests, term)
        self.wake()
        return series

    def forget_all(self, series: Series) -> None:
        """Drop the requests of `series` that are not decided."""
        self.outbox.forget_all(series)

    def submit_for(self, done: W, data: bytes, kind: Kind, client: ClientNumber | None) -> Pending[W]:
        """As `submit`, but give the outcome to `done`."""
        pending = self.outbox.add_for(done, data, kind, 0, client)
        if self.is_resting:  # as in `submit`
            self._network.wake_group(self.group)
        self._turns.mark(self)
        return pending

    def submit_and_forget(self, data: bytes) -> None:
        """As `submit`, but retry until the request is applied, and drop the reply."""
        self.outbox.add_and_forget(data)
        self.wake()

    def read(self) -> asyncio.Future[None]:
        """Queue a linearizable read. Raises NotServedError if too many wait."""
        reader = self.reads.add()
        if self.is_resting:  # as in `submit`
            self._network.wake_group(self.group)
        self._turns.mark(self)
        return reader

    async def wait_readable(self) -> None:
        """Return once `is_readable`. Raises NotServedError."""
        reason, seconds = "the state is being saved or replaced", self.options.request_seconds
        await self._until(lambda: self.is_readable, self.machine_owner.changed, seconds, reason, may_still_happen=False)

    async def wait_for_members(self, condition: Callable[[], bool], seconds: float, reason: str) -> None:
        """Return once `condition` on the members holds. Raises NotServedError, with `reason` after `seconds`."""
        await self._until(condition, self.members_changed, seconds, reason)

    async def transfer(self, to: int, seconds: float) -> int:
        """As `Group.transfer`."""
        target = to or self._best_other_voter()
        if target is None:
            raise ChangeRefusedError("no other voter that answers is known here")
        if target == self.leader:
            return target
        if target not in self.members.voters:
            raise ChangeRefusedError(f"node {target} is not a voter, so it cannot lead")
        if self.is_behind(target) and not self.is_behind(self.leader):
            began, reason = self._clock(), f"node {target} has not caught up, and would keep the group from serving"
            changed = self.leadership.changed
            await self._until(lambda: not self.is_behind(target), changed, seconds, reason, may_still_happen=False)
            return await self.transfer(target, seconds and seconds - (self._clock() - began))
        refusal = self.node.transfer_leader(target)
        if refusal is not None:
            raise ChangeRefusedError(refusal.value)
        self.wake()
        reason = f"node {target} does not lead yet; it may not answer, or lag behind"
        await self._until(lambda: self.leader == target, self.leadership.changed, seconds, reason)
        return target

    async def elect(self, seconds: float) -> int:
        """As `Group.campaign`."""
        if self.id not in self.members.voters and not self.basic_status().is_member:
            raise ChangeRefusedError(CampaignRefusal.NOT_A_VOTER.value)
        end, reason = self._clock() + seconds, "the founding of the group is not applied yet"
        await self._until(lambda: self.id in self.members.ids, self.members_changed, seconds, reason)
        if (refusal := self.campaign()) not in (None, CampaignRefusal.ALREADY_LEADER):
            raise ChangeRefusedError(refusal.value)

        def is_decided() -> bool:
            return self.leader == self.basic_status().soft_state.leader != 0

        reason = "no leader is elected yet; a quorum must run"
        await self._until(is_decided, self.leadership.changed, end - self._clock(), reason)
        return self.leader

    async def snapshot(self, seconds: float) -> int:
        """As `Group.snapshot`."""
        index, refusals = self.state.index, self.snapshots.refusals

        def is_made() -> bool:
            if self.storage.snapshot().metadata.index >= index:
                return not self.snapshots.is_being_named
            if self.snapshots.refusals > refusals:
                raise NotServedError(self.snapshots.problem, may_still_happen=False)
            self.snapshots.request()
            self.wake()
            return False

        self.snapshots.end_back_off()
        await self._until(is_made, self.snapshots.made, seconds, "the snapshot is not finished yet")
        return self.storage.snapshot().metadata.index

    async def open_state(self) -> SnapshotReader:
        """Return the present state as files; close it after use. Raises OSError, SnapshotDamagedError."""
        return await self.snapshots.files.open_files()

    async def _until(
        self,
        condition: Callable[[], bool],
        changed: Flag,
        seconds: float,
        reason: str,
        *,
        may_still_happen: bool = True,
    ) -> None:
        try:
            async with asyncio.timeout(seconds):
                while not condition():
                    self.check_open(may_still_happen=may_still_happen)
                    changed.clear()
                    await changed.wait()
        except TimeoutError:
            raise NotServedError(reason, may_still_happen=may_still_happen) from None

    # -- commands of the host: elections and rest

    def forget_leader(self) -> None:
        """Go on without the leader, whose process has ended."""
        self.node.forget_leader()
        self.wake()

    def campaign(self) -> CampaignRefusal | None:
        """Begin an election, unless one may be under way on slow disks; return the core's refusal."""
        self.was_told_to_campaign = True
        self.wake()
        return None if self._election_clock.is_slow else self.node.campaign()

    def hand_over(self, to: int) -> bool:
        """Begin to transfer the leadership to `to`; return False if this node does not lead, or transfers already."""
        status = self.node.basic_status()
        if status.soft_state.leader != self.id or status.lead_transferee or self.suspended:
            return False
        self.wake()
        return self.node.transfer_leader(to) is None

    def is_idle(self, last: int) -> bool:
        """Return True if this node has applied `last`, its leader's last entry, and nothing waits for a tick."""
        status = self.node.basic_status()
        return (
            last == status.last_index == status.commit == self.state.index
            and not (len(self.outbox) or len(self.reads) or status.pending_reads or status.lead_transferee)
            and not (self.is_removed or self.suspended or self.outbox.overload)
            and self.state.members.goal is None
            and not self.log.is_writing
            and self.machine_owner.is_settled
            and self.snapshots.is_idle
        )

    def idle_followers(self, absent: set[int]) -> set[int] | None:
        """On the leader: return the other members but the `absent` ones, if it is idle, and they answer and have its
        whole log; else None.
        """
        status = self.node.status()
        if not self.is_idle(status.last_index):
            return None
        for one in status.progress.values():
            is_following = one.id == self.id or (one.recent_active and one.state is ProgressState.StateReplicate)
            if one.id not in absent and (one.match != status.last_index or not is_following):
                return None
        return status.progress.keys() - {self.id} - absent

    def set_resting(self, is_resting: bool) -> None:
        """Take note that the group gets no ticks, so that `wake` has to ask for them, or that it does again."""
        self.is_resting = is_resting
        if is_resting:
            self._fitness.note_commit(self.state.index)
            self._watch_fitness(0)
            self.log.write_commit()
            self._digest()

    # -- commands of the host: ticks, messages and reports

    def wake(self) -> None:
        """Schedule this group's next turn."""
        if self.is_resting:
            self._network.wake_group(self.group)
        self._turns.mark(self)

    def _schedule_turn(self) -> None:
        """Take a turn, and one with `prepare` if requests or reads wait for the node."""
        if self.outbox.has_unsent or self.reads.has_unasked:
            self.wake()
        else:
            self._turns.ask()

    def prepare(self) -> None:
        """Give the node the requests and reads that wait for it, and see to snapshots; part of a turn."""
        if self.life.reason:
            return
        if self.outbox.has_unsent:
            self._propose()
        if not self._lease_clock.is_behind():
            self.reads.ask(self.node)
        self._make_snapshot()

    def _propose(self) -> None:
        self.outbox.limit_entries(min(self._pace.requests, self._others_requests))
        if self._batching.holds():
            return
        while (entry := self.outbox.next_entry()) is not None:
            try:
                self.node.propose(entry.encode())
            except ProposalDroppedError as error:
                self.outbox.put_back(self._why_dropped(error.reason))
                break
            self.outbox.note_sent()
            self._batching.note_sent()

    def _why_dropped(self, reason: DropReason) -> str:
        if reason not in (DropReason.NO_LEADER, DropReason.CAMPAIGNING):
            return str(reason.value)
        if self.id not in self.members.ids and not self.node.basic_status().is_member:
            return "this node is not a member of the group yet; a member has to add it"
        return "no leader is known; a majority of the voters has to run, and to reach each other"

    def time_requests(self, count: int) -> None:
        """So many ticks passed for the requests and reads that wait, and none for the core."""
        self.outbox.give_up_late(count)
        self.reads.on_ticks(count, self.options.election_ticks)

    def tick(self, count: int, due: float, is_crowded: bool = False) -> None:
        """Time passed: so many ticks, the last of which was `due` at that time of the loop. Of a long time at once only
        half an election timeout counts: it was this process that was held up and heard nobody. On a host that
        `is_crowded` with groups, only one tick does.
        """
        self.was_told_to_campaign = False
        self.leadership.changed.set()  # for `elect`: no Ready shows a campaign that the old leader ended in its turn
        if self.suspended and not self.leadership.leader:  # it must not elect itself
            return
        options = self.options
        self.outbox.give_up_late(count)
        self._admission.on_ticks(count)
        missed, count = count, min(count, max(1, options.election_ticks // 2))
        self.log.on_ticks(count)
        if self.leadership.leader == self.id and self._election_clock.expects_answers(count):
            self.note_congested(count, sorted(self.members.voters - {self.id}))
        self._tick_node(missed, 1 if is_crowded else count, due)
        if self.leadership.leader != self.id:
            self._retries.on_ticks(count, self.state.index)
        else:
            self._promises.on_ticks(count)
            self._notices.on_tick()
        self.reads.on_ticks(count, options.election_ticks)
        if self.is_removed:
            self._yield_leadership()
        elif self.log.ticks_under_way and self.leadership.leader == self.id:
            self._handover.on_ticks(count, self.log.ticks_under_way)
        else:
            self._handover.stop()
        self._announce_own(ENTRY_REQUESTS, self._pace.level())
        self._watch_fitness(count)
        if self.state.members.goal is not None:
            self._do_step(count)
        self.snapshots.on_ticks(count)
        self.machine_owner.on_ticks(count)
        if self.is_readable and self.digests.is_quiet_after(count, self.state.index):
            self._digest()
        if self._driven.wants_snapshot:
            self._driven.wants_snapshot = False
            self.snapshots.request()
        if self.snapshots.is_due():
            self.wake()
        self._schedule_turn()

    def _announce_own(self, name: str, level: int) -> None:
        if level != self._levels.get(name, 0):
            self._levels = {key: one for key, one in {**self._levels, name: level}.items() if one}
            self._network.announce(self.group, self._levels)

    def _watch_fitness(self, ticks: int) -> None:
        is_out, applied = self.is_removed or bool(self.suspended), self.state.index
        has_to_ask = self._fitness.on_ticks(ticks, applied, self.node.basic_status().commit, self.leader != 0)
        if has_to_ask and not (is_out or self._is_asking_leader):
            with suppress(NotServedError):  # too many reads wait
                self.read().add_done_callback(self._note_leader_asked)
                self._is_asking_leader = True
        self._announce_own(BEHIND, int(is_out or self._fitness.is_behind(applied)))

    def _note_leader_asked(self, read: asyncio.Future[None]) -> None:
        self._is_asking_leader = False
        if read.exception() is None:
            self._fitness.note_commit(self.state.index)

    def _tick_node(self, missed: int, count: int, due: float) -> None:
        if not self.leadership.leader:
            count = self._election_clock.pass_on(count, self.log.ticks_under_way)
        for question in self._lease_clock.tick(self.node, missed, count, due) if count else ():
            with suppress(StepError):
                self.step(question)

    def step(self, message: Message) -> bool:
        """Take a message of another member. Return False if it is a proposal that was dropped, which its proposer
        should hear of. Raises StepError if it makes no sense.
        """
        if message.type is MSG_SNAP and message.snapshot is not None:
            try:
                self.snapshots.check(message.snapshot)
            except ValueError as error:
                raise StepError(f"MsgSnap from {message.from_}: {error}") from error
        if self._lease_clock.holds(message):
            return True
        if message.type is MSG_APP_RESP:
            self._probes.forget(message.from_)
        elif message.type is MSG_APP:
            if message.term >= self.leadership.term:
                self._fitness.note_commit(message.commit)
        elif message.type is MSG_PROP:
            self._notices.note_forwarded(message.from_)
        if self._signs.silences:
            self._signs.note(message)
        self._promises.before_step(message)
        try:
            self.node.step(message)
        except ForwardedProposalDroppedError:
            self.dropped_proposals += 1
            return False
        self._schedule_turn()
        return True

    def note_congested(self, ticks: int, ids: Sequence[int]) -> None:
        """Take note that data of these nodes has been arriving for `ticks`, behind which heartbeats may wait."""
        leadership, members = self.leadership, self.state.members.ids
        congested = [id for id in ids if id in members and not self.suspended]
        if leadership.leader in congested:
            self._retries.note_congestion()
        for message in self._signs.make_up(ticks, congested, leadership.leader, leadership.term):
            with suppress(StepError):
                self.node.step(message)

    def note_loss(self, id: int) -> None:
        """Take note that something was dropped on its way to node `id`, there, or on its way back."""
        self._probes.forget(id)
        if id == self.leadership.leader:
            self._retries.note_loss()
            self._fitness.doubt(self.state.index)

    def check_offer(self, message: Message) -> None:
        """Raise StepError if a snapshot need not come: an old leader sends it, or the log is beyond it. Then the core
        takes the message alone: a leader that does not hear how far this node is would offer snapshots for ever.
        """
        assert message.snapshot is not None
        state = self.node.basic_status().hard_state
        if message.term < state.term or message.snapshot.metadata.index <= state.commit:
            self.step(message)
            raise StepError(f"expected a snapshot of term {state.term} or later, beyond index {state.commit}")
        self._fitness.note_snapshot(message.snapshot.metadata.index)

    async def offer_files(self, to: int, index: int) -> tuple[Message, SnapshotReader]:
        """Return a snapshot at `index` or later for `to`, which has lost its state. Raises StepError, OSError."""
        if self.state.index < index:
            raise StepError(f"expected a question for at most index {self.state.index}, got {index}; ask again later")
        reader = await self.snapshots.files.open_files(index)
        return Message(MSG_SNAP, to, self.id, self.node.basic_status().term, snapshot=reader.snapshot()), reader

    def report_unreachable(self, id: int) -> None:
        """Messages to `id` were lost."""
        self.node.report_unreachable(id)
        self.note_loss(id)
        self.wake()

    def report_snapshot(self, id: int, ok: bool) -> None:
        """Report to the core whether a snapshot has arrived at `id`."""
        self.snapshots.files.begun.report(id, ok)
        self.node.report_snapshot(id, SnapshotStatus.SnapshotFinish if ok else SnapshotStatus.SnapshotFailure)
        self.wake()

    def note_damaged_snapshot(self) -> None:
        """Take note that the last snapshot cannot be read: followers get another."""
        self.snapshots.files.note_damage()

    def compare_digest(self, member: int, index: int, digest: bytes) -> None:
        """Take the digest of another member's state."""
        if self.digests.compare(member, index, digest):
            self._note_differing(member)

    def note_removal(self) -> None:
        """Serve nothing any more: the log says that this node was removed, or a member that has read it there does."""
        if not self.is_removed:
            self.is_removed = True
            logger.warning("group %s: %s; stop the node unless it has other groups", self.name, REMOVED)
            self.fail_waiters(REMOVED)
            self._announce_own(BEHIND, 1)

    def suspend(self, reason: str) -> None:
        """Send nothing and serve nobody, for `reason`; go on if it is empty."""
        self.suspended = reason
        if reason:
            self._notices.discard()
            self.fail_waiters(reason)
            self._announce_own(BEHIND, 1)
        self.wake()

    def announce(self, name: str, level: int) -> None:
        """Announce a level of the application's. Raises TypeError, ValueError."""
        self._levels = with_level(self._levels, name, level)
        self._network.announce(self.group, self._levels)

    def announced(self, id: int, group: int | None = None) -> Levels:
        """Return what member `id` has announced, for this group or for another."""
        return self._network.announced(self.group if group is None else group, id)

    def note_announcements(self) -> None:
        """The members have changed, or what one of them announces."""
        members = self.state.members
        voters = sorted(members.voters - {self.id})
        self._promises.note_promises({id: self.announced(id).get(PROMISE, 0) for id in voters})
        levels = (self.announced(id).get(ENTRY_REQUESTS, MOST_REQUESTS) for id in members.ids - {self.id})
        self._others_requests = min(levels, default=MOST_REQUESTS)
        own = self.options.max_request_bytes
        self.max_request_bytes = min([own, *(self.announced(id).get(REQUEST_BYTES, own) for id in members.ids)])

    def _stop(self) -> None:
        """Take no more Readys, and tell the callers that wait and the listener."""
        self._turns.remove(self._driven)
        self.machine_owner.stop()
        self._kept.clear()
        self._batching.stop()
        (self._notices.flush if self.life.cause is None else self._notices.discard)()
        self.is_resting = False
        self.fail_waiters(self.life.reason)
        self.leadership.end()

    async def _release(self) -> None:
        """Save the state and the commit index, unless the group has failed. Raises LogError, RuntimeError."""
        self.snapshots.close()
        await self.machine_owner.close(flush=self.life.cause is None)
        if self.life.cause is None:
            await self.log.close()

    def fail_waiters(self, reason: str) -> None:
        """Give an error to everybody who waits."""
        self.outbox.fail_all(reason, self.life.cause)
        self.reads.fail_all(reason, self.life.cause)
        for changed in (self.members_changed, self.leadership.changed, self.snapshots.made, self.machine_owner.changed):
            changed.set()

    def _resume(self) -> None:
        self._driven.resume_applying()
        self._turns.ask()

    # -- the duties of a Ready

    def persist(self, write: LogWrite) -> None:
        """Write it in the log's thread."""
        if write.snapshot is None:
            self.log.persist(write)
            return

        def finish() -> None:
            write.finish()
            self._turns.ask()

        written = self.log.write_snapshot(write)
        self.machine_owner.install(written, partial(self.snapshots.restore, write.snapshot), finish)

    def restore(self, snapshot: Snapshot) -> None:
        """Go on from a snapshot of the leader, which a thread has put into the state machine."""
        before, index = self.state.members, snapshot.metadata.index
        self.machine_owner.finish_install()
        self.snapshots.note_installed()
        held, self._held_reads = self._held_reads, []
        self.answer_reads(held)
        self.life.scope.spawn(self.snapshots.sweep())
        self.digests.restart()
        self.outbox.take_session(self.state.processes.find(self.outbox.session))
        self._on_members_changed(before)
        self._note_replayed()
        logger.info("group %s: installed a snapshot at index %d", self.name, index)
        self.leadership.notify("snapshot_installed", index)

    def channel(self, to: int) -> Callable[[list[Message]], object]:
        """The network finds out by itself where each message goes."""
        return self._send

    def _send(self, messages: list[Message]) -> None:
        if self.suspended:
            return
        if self.log.changes_under_way:
            self._kept += [one for one in messages if one.type not in _SIGNS_OF_LIFE]
            messages = [one for one in messages if one.type in _SIGNS_OF_LIFE]
        for message in messages:
            is_append = message.type is MSG_APP and message.entries
            self._notices.send(self._probes.thin(message) if is_append else message)

    def send_snapshot(self, message: Message) -> bool | None:
        """Give it to the network with its files, which may be those of another snapshot that will do as well; the
        network reports what becomes of it.

        Source: etcd server createMergedSnapshotMessage.
        """
        self.life.scope.spawn(self._send_files(message))
        return None

    async def _send_files(self, message: Message) -> None:
        assert message.snapshot is not None
        try:
            message.snapshot = (await self.snapshots.files.open_for(message.to, message.snapshot)).snapshot()
        except (OSError, SnapshotDamagedError) as error:
            logger.warning("group %s: no snapshot can be sent to node %d: %s", self.name, message.to, error)
            if isinstance(error, SnapshotDamagedError):
                self.snapshots.files.note_damage()
            self.report_snapshot(message.to, False)
        else:
            self._notices.send(message)

    def change_role(self, soft_state: SoftState) -> None:
        """Another node leads, or none."""
        self.last_leader = soft_state.leader or self.last_leader
        if self.leadership.note(self.node.basic_status().term, soft_state):
            self._retries.note_leader()
            self._fitness.doubt(self.state.index)
            if self.leader == self.id:
                self._fitness.note_commit(self.node.basic_status().last_index)
            self._election_clock.stop()
            self.snapshots.files.begun.clear()
            self.wake()

    def answer_reads(self, reads: Sequence[ReadState]) -> None:
        """Release the readers whose question is answered, unless a thread has the state machine."""
        if self.machine_owner.access.mode is not _APPLYING:
            self._held_reads += reads
            return
        for read in reads:
            self.reads.answer(read.context)
        if self.reads.has_unasked:
            self.wake()

    def abort_reads(self, reads: Sequence[AbortedRead]) -> None:
        """Requeue aborted reads."""
        for read in reads:
            self.reads.abort(read.context)

    def apply(self, entries: list[Entry]) -> None:
        """Apply requests in order, in calls that `Pace` sizes and that end at digests; leave the rest for another
        turn once that has taken long.
        """
        applying = self._turns.applying
        while entries:
            is_spent = applying.seconds >= CALL_SECONDS
            if self.state.index and (is_spent or ((applying.is_busy or self._pace.is_slow) and self._waits())):
                self._driven.stop_applying_at(self.state.index)
                break
            first = entries[0].index
            applying.spend(self._apply_requests(entries[: digests.EVERY - (first - 1) % digests.EVERY]))
            if self.state.index % digests.EVERY == 0:
                self.state.forget_old_replies()
                self._digest()
            entries = entries[self.state.index - first + 1 :]
        self._note_replayed()
        if self.snapshots.is_due() or self.outbox.has_unsent:
            self.wake()

    def _waits(self) -> bool:
        """Pause applying, and return True, unless it is this group's turn."""
        if self._turns.applying.admits(self._end_wait):
            return False
        self._driven.pause_applying()
        return True

    def _end_wait(self) -> None:
        if not self.machine_owner.access.pauses_applying:
            self._driven.resume_applying()

    def allows_change(self, entry: Entry) -> bool:
        """Refuse a membership change that was overtaken."""
        self.snapshots.note_applied(entry)
        refusal = self.state.refuse_change(entry)
        self._note_replayed()  # also if it is refused: it may be the last one
        if refusal is not None:
            logger.info(_REFUSED, self.name, refusal)
        return refusal is None

    def apply_change(self, entry: Entry, conf_state: ConfState, error: ConfChangeError | None) -> None:
        """Take the members that follow a change."""
        before = self.state.members
        if error is not None:
            logger.info(_REFUSED, self.name, error)
            return
        self.state.apply_change(entry, conf_state)
        if entry.type is not EntryType.EntryConfChange:
            self.log.write_change(entry.index, self._send_kept)
        self._on_members_changed(before)
        if entry.type is not EntryType.EntryConfChange:  # while a group is founded, founders know all of it already
            self._digest()

    def _send_kept(self, _: LogError | None) -> None:
        """Send what waited for membership changes, if none is left."""
        if not self.log.changes_under_way:
            kept, self._kept = self._kept, []
            self._send(kept)

    def _apply_requests(self, entries: Sequence[Entry]) -> float:
        """Apply the first of `entries`, as many as go into one call; return the seconds that it took."""
        state, first = self.state, entries[0].index
        before, count, began = state.members, state.requests_applied, self._clock()
        try:
            decisions = state.apply_requests(entries, self._pace.requests)
        except (Exception, asyncio.CancelledError) as raised:
            error = as_error(raised)
            raise self._apply_error(entries[: max(1, state.index - first + 1)], error) from error
        seconds = self._clock() - began
        if state.requests_applied != count:
            self._pace.note_call(state.requests_applied - count, seconds)
        entries = entries[: state.index - first + 1]
        for entry in entries:
            self.snapshots.note_applied(entry)
        for decided in decisions:
            if isinstance(decided, Registered):
                self.outbox.take_registration(decided.nonce, decided.session)
            elif decided.number == self.outbox.session and decided.session is not None:
                self.outbox.take_outcomes(decided.outcomes())
            elif decided.number == self.outbox.session:
                self.outbox.lose_session()
        self.leadership.applied(entries[-1].term)
        if self.state.members is not before:
            if state.members.has_priorities and not before.has_priorities:
                self.snapshots.request()  # release 0.2 refuses a snapshot with priorities, but would replay a log
            self._on_members_changed(before)
        return seconds

    def _apply_error(self, entries: Sequence[Entry], error: Exception) -> ApplyError:
        """Add the group and the indexes to an exception of the state machine, and wrap it for `Turns`."""
        first, last = entries[0].index, entries[-1].index
        where = f"the entry at index {first}" if first == last else f"the entries at indexes {first} to {last}"
        error.add_note(f"raised while group {self.name} applied {where}")
        text = f"the state machine of group {self.name} raised {type(error).__name__} when it applied {where}"
        return ApplyError(text, self.group, error)

    # -- what follows from it

    def _on_members_changed(self, before: Members) -> None:
        """Inform the network if the members have changed, and stop serving if this node is none of them."""
        now = self.state.members
        known = before.ids | before.addresses.keys()
        for id in sorted(now.ids | now.addresses.keys()):
            if id != self.id and (id not in known or before.addresses.get(id) != now.addresses.get(id)):
                self._network.set_peer(self.group, id, now.addresses.get(id, ""))
        for id in sorted(now.removed - before.removed):
            self._network.forget_peer(self.group, id)
            self.digests.forget(id)
            if id == self.id:
                self.note_removal()
        if now != before:
            self.note_announcements()
            self.members_changed.set()
            self.leadership.notify("members_changed", now)

    def _digest(self) -> None:
        index = self.state.index
        digest = self.digests.own(index) or self.state.digest()
        for member in self.digests.add(index, digest, self.state.has_partial_digest):
            self._note_differing(member)
        self._network.send_digest(self.group, self.state.members.ids - {self.id}, index, digest)

    def _note_differing(self, member: int) -> None:
        logger.error(
            "group %s: the state of node %d differs from this one's at index %d. The state machine depends on more "
            "than the log, or one of the two was damaged: find out which, remove that node, and add a new one",
            self.name,
            member,
            self.digests.differing[member],
        )

    def _note_replayed(self) -> None:
        if self.life.phase is _REPLAYING and self.state.index >= self._replay_to:
            self.life.advance(Phase.SERVING)

    def _make_snapshot(self) -> None:
        if index := self.snapshots.end():
            self.leadership.notify("snapshot_made", index)
        if self.snapshots.is_due():
            self.snapshots.begin(self.wake)

    def _yield_leadership(self) -> None:
        """Let another node lead, if this removed one does. No other may win without that: logs may be short.
        One that was removed too says that it is behind.
        """
        target = self._best_other_voter() if self.leadership.leader == self.id else None
        if target is not None and not self.is_behind(target) and self.node.transfer_leader(target) is None:
            logger.warning("group %s: this node was removed; %d is to lead", self.name, target)

    def _best_other_voter(self) -> int | None:
        progress = self.node.status().progress
        others = progress.keys() - {self.id}
        fit = [id for id in others if not self.is_behind(id)]
        staying = [id for id in fit if DRAINING not in self.announced(id, HOST)]
        return best_voter(staying, progress) or best_voter(fit, progress) or best_voter(others, progress)

    def _needed_from(self) -> int:
        """Return the lowest index that a follower which answers, or to which something is on its way, has not got."""
        if self.leadership.leader != self.id:
            return self.state.index + 1
        needed = needed_from(self.node.status().progress, self.id, self.state.index)
        return min(needed, self.snapshots.files.begun.needed_from(self.state.index))

    def _do_step(self, ticks: int) -> None:
        """On the leader: do the next step towards the members that the group shall have."""
        members = self.state.members
        if members.goal is None or self.leadership.leader != self.id:
            self._steps.stop()
            return
        step = self._steps.next(members, self.node.status(), ticks)
        if isinstance(step, ConfChangeV2):
            try:
                self.node.propose_conf_change(step)
            except ProposalDroppedError as error:
                logger.info("group %s: a membership change has to wait: %s", self.name, error.reason.value)
        elif isinstance(step, int):
            self.node.transfer_leader(step)
        elif isinstance(step, str):
            with suppress(NotServedError):  # too many requests wait: later, then
                self.outbox.add_and_forget(members.goal_number.to_bytes(8) + step.encode(), Kind.END_GOAL)
        self.wake()
