"""Tracks this member's health: whether it keeps up with its group, so that the group can afford to lose any one node.

`why_unfit` has all checks of a member's own health. A member is behind from startup until it has applied the leader's
commit index, while it receives a snapshot, and whenever it needs more than an election timeout to apply entries known
to be committed. It announces this (`announcements.BEHIND`), so nobody has to poll and a healthy group sends nothing. It
does the same while an `async def apply` runs long enough for requests to time out.

A heartbeat does not reveal the leader's commit index, because it is capped at the end of this member's log. An append,
a read and a request to quiesce do reveal it. The member needs one of these after a start, a leader change, a lost
message or a snapshot. If none arrives, it issues a read.

On a slow link, that index is stale when it arrives. So a member that still receives entries after catching up for an
election timeout is healthy only after a read that took less than that, or that found nothing more to apply.

A new leader's commit index is stale until it has committed an entry of its own term (thesis §6.4), so a member that is
behind also has to apply such an entry.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from pyraft import CompactedError, UnavailableError
from pyraft.host.base.announcements import BEHIND, HUNG_DISK
from pyraft.host.base.lifecycle import Phase
from pyraft.host.replica.replica import Replica
from pyraft.host.replica.requests.requests import Requests
from pyraft.host.replica.sending.sender import Sender
from pyraft.host.snapshots.store import SnapshotStore
from pyraft.util.errors import NotServedError

_ASK_TICKS: Final = 3


class MemberHealth:
    """Tracks how far this member lags behind its leader."""

    def __init__(self, replica: Replica, requests: Requests, sender: Sender, snapshots: SnapshotStore) -> None:
        self.is_asking = False
        """True while a read that this object issued to learn the commit index is pending."""
        self._replica = replica
        self._requests = requests
        self._sender = sender
        self._lag_ticks = max(replica.options.election_ticks, requests.timeout_ticks if replica.state.is_async else 0)
        """Ticks for which committed entries may stay unapplied. Longer for an async `apply`, which is slow on all
        members at once while they still serve.
        """
        self._was_healthy = False
        self._was_behind = True
        self._known = self._mark = replica.storage.initial_state()[0].commit
        """The highest known commit index, and the index that this member has been trying to apply for `_age` ticks."""
        self._age = 0
        self._unsure_ticks: int | None = 0
        """Ticks for which this member has had a leader without knowing its commit index; None if it knows."""
        self._snapshot_index = 0
        """Index of the last snapshot that a leader sent."""
        self._behind_ticks = 0
        """Ticks since this member began to catch up with a leader; 0 while it is not behind."""
        self._early_index = 0
        """The last log index reached in the first election timeout of catching up. Later entries may have been slow to
        arrive.
        """
        self._snapshots = snapshots
        self._old_loss = ""
        """The core's `log_loss_suspected` when this member last caught up. It is ignored, as the core never clears
        it.
        """

    def why_unfit(self) -> str:
        """Return the reason why this member is unhealthy, or an empty string if it is healthy."""
        replica = self._replica
        if replica.life.refusal:
            return replica.life.refusal
        if reason := self.why_stuck():
            return reason
        if not replica.leadership.leader:
            return "no leader is known"
        if replica.life.phase is Phase.REPLAYING:
            return "it still replays its log"
        if self._is_behind():
            return "it has not applied what the leader has committed"
        return "its disk is slow" if replica.log.ticks_under_way > replica.options.election_ticks else ""

    def why_stuck(self) -> str:
        """Return why this member cannot catch up by itself and what the operator can do, or an empty string."""
        if not self._is_behind():
            return ""
        if reason := self._snapshots.why_not_taken(self._replica.group):
            return f"it cannot write the leader's snapshot ({reason}): give its volume more space, or repair it"
        loss = self._replica.node.status().log_loss_suspected
        if loss and loss != self._old_loss:
            return (
                f"it has lost entries that it had acknowledged ({loss}). Start it with the data directory that it had "
                "last; if that is gone or refused, replace this node, or empty the volume of a replica without an id"
            )
        return ""

    @property
    def is_catching_up(self) -> bool:
        """True from the start until this node has applied what its leader has committed."""
        return not self._was_healthy and self._is_behind()

    def _is_behind(self) -> bool:
        return self._was_behind and not self._has_reached()

    def _has_reached(self) -> bool:
        if not self._has_applied_mark() or self._needs_prompt_read():
            return False
        return not self._was_behind or self._has_applied_current_term()

    def _has_applied_current_term(self) -> bool:
        replica = self._replica
        try:
            return replica.storage.term(replica.state.applied) == replica.node.basic_status().term
        except (CompactedError, UnavailableError):  # The log and the state install a snapshot at different times.
            return False

    def _has_applied_mark(self) -> bool:
        return self._unsure_ticks is None and self._replica.state.applied >= self._mark

    def _needs_prompt_read(self) -> bool:
        replica = self._replica
        is_slow = self._behind_ticks > self._lag_ticks
        return is_slow and replica.state.applied > self._early_index and not replica.leads

    def note_commit(self, index: int) -> None:
        """Record the leader's commit index."""
        if index > self._known:
            self._known = index
        if self._unsure_ticks is not None:
            self._unsure_ticks, self._mark, self._age = None, self._known, 0

    def note_snapshot(self, index: int) -> None:
        """Record that the leader is sending a snapshot. Meanwhile it keeps committing, without sending appends."""
        self.note_commit(index)
        self._snapshot_index, self._unsure_ticks = index, 0
        self._was_behind, self._mark, self._age = True, self._known, 0

    def note_quiesced(self) -> None:
        """Record that the group has quiesced: this node has applied the leader's last entry and gets no more ticks."""
        self._behind_ticks = 0
        self.note_commit(self._replica.state.applied)
        self.on_ticks(0)

    def note_leader(self) -> None:
        """Record a leader change."""
        self.forget_commit()
        if self._replica.leads:
            self.note_commit(self._replica.node.basic_status().last_index)

    def forget_commit(self) -> None:
        """Mark the leader's commit index as unknown, after a leader change or a lost message."""
        self._was_behind = self._is_behind()
        if self._unsure_ticks is None:
            self._unsure_ticks, self._known = 0, self._replica.state.applied

    def on_ticks(self, ticks: int, is_in_long_call: bool = False) -> None:
        """Advance by `ticks`: reassess the lag, announce any change, and issue a read if the commit index is
        unknown.
        """
        replica = self._replica
        commit, has_leader = replica.node.basic_status().commit, replica.leadership.leader != 0
        self._known = max(self._known, commit)
        if self._unsure_ticks is not None and has_leader:
            self._unsure_ticks += ticks
        if has_leader or replica.state.applied < self._mark <= commit:
            self._age += ticks
        has_reached = self._has_reached()
        if has_reached and (self._was_behind or self._behind_ticks):
            self._note_caught_up()
        elif self._was_behind and (has_leader or self._behind_ticks):  # A large append delays the heartbeats.
            self._behind_ticks += ticks
            if self._behind_ticks <= self._lag_ticks:
                self._early_index = replica.node.basic_status().last_index
        if has_reached or self._age > self._lag_ticks:
            self._was_behind, self._mark, self._age = not has_reached, self._known, 0
            self._was_healthy |= has_reached
        is_unsure = (self._unsure_ticks or 0) >= _ASK_TICKS
        needs_read = is_unsure or (self._needs_prompt_read() and self._has_applied_mark())
        if has_leader and needs_read and not (replica.life.refusal or self.is_asking):
            with suppress(NotServedError):  # too many pending reads
                self._requests.read().add_done_callback(
                    partial(self._note_answer, replica.state.applied, self._behind_ticks)
                )
                self.is_asking = True
        self._sender.announce_own(BEHIND, int(bool(replica.life.refusal) or is_in_long_call or self._is_behind()))
        self._sender.announce_own(HUNG_DISK, int(replica.log.ticks_under_way > self._requests.timeout_ticks))

    def _note_caught_up(self) -> None:
        self._behind_ticks = 0
        self._snapshots.forget_not_taken(self._replica.group)
        self._old_loss = self._replica.node.status().log_loss_suspected

    def _note_answer(self, applied_before: int, behind_ticks_before: int, read: asyncio.Future[None]) -> None:
        self.is_asking = False
        # A read that waited for a snapshot shows only the commit index from before that snapshot.
        if read.exception() is None and applied_before >= self._snapshot_index:
            self.note_commit(self._replica.state.applied)
            is_prompt = self._behind_ticks - behind_ticks_before <= self._lag_ticks
            if is_prompt or self._replica.state.applied == applied_before:
                self._behind_ticks = 0
