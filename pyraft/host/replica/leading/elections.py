"""Elections: when this node campaigns, and what keeps a leader in place. It owns the clock of the core.

The core counts ticks, and knows nothing of slow disks and links or of a process that was held up. `election_clock`,
`signs_of_life`, `lease_clock` and `promises` each correct for one of these.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from pyraft import CampaignRefusal, ProgressState, Role, SoftState, StepError
from pyraft.host.base.announcements import PROMISE
from pyraft.host.errors import ChangeRefusedError
from pyraft.host.replica.leading.election_clock import ElectionClock
from pyraft.host.replica.leading.lease_clock import LeaseClock
from pyraft.host.replica.leading.promises import Promises
from pyraft.host.replica.leading.signs_of_life import SignsOfLife
from pyraft.host.replica.replica import Replica
from raftpb import Message
from raftpb.enums import MSG_APP, MSG_HEARTBEAT, MSG_SNAP

_SILENT_TIMEOUTS: Final = 2
"""Election timeouts after which a learner gives up on a silent leader. A voter has campaigned by then."""
_FROM_LEADER: Final = (MSG_APP, MSG_HEARTBEAT, MSG_SNAP)


class Elections:
    """The campaigns and leases of one group on this node."""

    def __init__(self, replica: Replica, report: Callable[[SoftState], None]) -> None:
        """`report` tells the group's parts who leads, as a Ready does."""
        options = replica.options
        self.has_leases = options.lease_reads or options.promise_lease
        self.last_leader = 0
        """The leader that was known last, also while there is none."""
        self.was_told_to_campaign = False
        """`campaign` was called since the last tick: pre-votes are not those of a timeout."""
        self.lease_clock = LeaseClock(replica.tick_seconds, options)
        self._replica = replica
        self._report = report
        self._clock = ElectionClock(replica.node, options.election_ticks)
        self._promises = Promises(replica.name, replica.node, replica.tick_seconds, options)
        self._signs = SignsOfLife(replica.id, options.election_ticks)
        self._silent_ticks = 0
        """On a node without a vote: the ticks since it has heard its leader. A group at rest gets none."""

    @property
    def promise(self) -> int:
        """The microseconds for which this node gives no vote after a message of its leader."""
        return self._promises.own

    # -- campaigns

    async def elect(self, seconds: float) -> int:
        """As `Group.campaign`."""
        replica, clock = self._replica, asyncio.get_running_loop().time
        leadership, state = replica.leadership, replica.state
        if replica.id not in state.members.voters and not replica.node.basic_status().is_member:
            raise ChangeRefusedError(CampaignRefusal.NOT_A_VOTER.value)
        end, reason = clock() + seconds, "the group's initial membership is not applied yet"
        await replica.life.until(lambda: replica.id in state.members.ids, leadership.changed, seconds, reason)
        if (refusal := self.campaign()) not in (None, CampaignRefusal.ALREADY_LEADER):
            raise ChangeRefusedError(refusal.value)

        def is_decided() -> bool:
            return leadership.leader == replica.node.basic_status().soft_state.leader != 0

        reason = "no leader is elected yet; a quorum must run"
        await replica.life.until(is_decided, leadership.changed, end - clock(), reason)
        return leadership.leader

    def campaign(self) -> CampaignRefusal | None:
        """Begin an election, unless one may be going on with slow disks; return the core's refusal."""
        self.was_told_to_campaign = True
        self._replica.wake()
        return None if self._clock.is_slow else self._replica.node.campaign()

    def forget_leader(self) -> None:
        """Go on without the leader, whose process has ended."""
        self._replica.node.forget_leader()
        self._replica.wake()

    def note_leader(self, leader: int) -> None:
        """Take the leader that a Ready names; 0 for none."""
        self.last_leader = leader or self.last_leader
        if leader:
            self._silent_ticks = 0

    def end(self) -> None:
        """Take note that an election has ended with a leader."""
        self._clock.stop()

    def followers_in_step(self, absent: set[int]) -> set[int] | None:
        """On the leader: return the other members but the `absent` ones, if they answer and have its whole log."""
        status, id = self._replica.node.status(), self._replica.id
        for one in status.progress.values():
            is_following = one.id == id or (one.recent_active and one.state is ProgressState.StateReplicate)
            if one.id not in absent and (one.match != status.last_index or not is_following):
                return None
        return set(status.progress) - {id} - absent

    # -- time and messages

    def begin_tick(self) -> None:
        """Call it first in each tick, also in one that the core does not get."""
        self.was_told_to_campaign = False
        self._replica.leadership.changed.set()  # for `elect`: no Ready shows a campaign that the old leader has ended

    def on_ticks(self, missed: int, count: int, due: float, is_crowded: bool) -> list[Message]:
        """Give the core its ticks; the arguments are those of `Driver.tick`. Return the reads that waited for them."""
        replica = self._replica
        if replica.leads:
            self._promises.on_ticks(count)
            if self._clock.expects_answers(count):
                self.note_congested(count, sorted(replica.state.members.voters - {replica.id}))
        count = 1 if is_crowded else count
        self._watch_leader(count)
        if not replica.leadership.leader:
            count = self._clock.pass_on(count, replica.log.ticks_under_way)
        return self.lease_clock.tick(replica.node, missed, count, due) if count else []

    def _watch_leader(self, ticks: int) -> None:
        """On a node that never campaigns, report no leader once it is silent. The core keeps it, as leases require."""
        replica = self._replica
        if replica.leads or not replica.leadership.leader or replica.id in replica.state.members.voters:
            return
        self._silent_ticks += ticks
        if self._silent_ticks > _SILENT_TIMEOUTS * replica.options.election_ticks:
            self._report(SoftState(0, Role.StateFollower))

    def _end_silence(self, leader: int) -> None:
        """Take note that a leader was heard. If the last Ready has named it, no other will."""
        if self._replica.leadership.leader:
            self._silent_ticks = 0
            return
        soft_state = self._replica.node.basic_status().soft_state
        if soft_state.leader == leader == self.last_leader:  # Otherwise a Ready or the next message ends the silence.
            self._report(soft_state)

    def holds(self, message: Message) -> bool:
        """Look at a message before the core does; return True, and keep it, if it has to wait for a tick."""
        if self.has_leases:
            if self.lease_clock.holds(message):
                return True
            self._promises.before_step(message)
        if self._silent_ticks and message.type in _FROM_LEADER and message.term >= self._replica.leadership.term:
            self._end_silence(message.from_)
        if self._signs.silences:
            self._signs.note(message)
        return False

    def note_congested(self, ticks: int, ids: Sequence[int]) -> bool:
        """Take note that data of these nodes has been arriving for `ticks`, behind which heartbeats may wait. Return
        True if the leader is among them.
        """
        replica = self._replica
        leadership, members = replica.leadership, replica.state.members.ids
        congested = [id for id in ids if id in members and not replica.life.suspended]
        for message in self._signs.make_up(ticks, congested, leadership.leader, leadership.term):
            self._silent_ticks = 0
            with suppress(StepError):
                replica.node.step(message)
        return leadership.leader in congested

    def note_announcements(self) -> None:
        """Take what the other voters promise."""
        replica = self._replica
        voters = sorted(replica.state.members.voters - {replica.id})
        self._promises.note_promises({id: replica.announced(id).get(PROMISE, 0) for id in voters})
