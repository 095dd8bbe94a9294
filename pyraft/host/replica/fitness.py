"""Fitness: whether this member keeps up with its group, so that the others can do without any one node. Each check of a
member's own health is in `why_unfit`.

A member is behind from its start until it has applied what its leader has committed, while it gets a snapshot, and
whenever it takes longer than an election timeout to apply what it knows to be committed. It announces that
(`announcements.BEHIND`), so nobody has to ask, and a group that keeps up sends nothing. It announces the same while a
call of an `async def apply` runs for so long that requests time out.

A heartbeat does not say how far the leader is: its commit index ends where this member's log does. An append says so,
as do a read and the question whether the group may rest. After a start, a new leader, a lost message or a snapshot the
member needs one of these. If none comes, it makes a read.

Each of them says how far the leader was when it was sent, and on a slow link that is long ago. So a member that
still gets entries after an election timeout of catching up is fit only after a read that has taken less, or that has
found nothing more to apply.

A new leader's commit index is stale until it has committed an entry of its own term (thesis §6.4), so a member that is
behind also has to apply such an entry.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from pyraft import CompactedError, UnavailableError
from pyraft.host.base.announcements import BEHIND
from pyraft.host.base.lifecycle import Phase
from pyraft.host.errors import NotServedError
from pyraft.host.replica.replica import Replica
from pyraft.host.replica.requests.requests import Requests
from pyraft.host.replica.sending.sender import Sender
from pyraft.host.snapshots.store import SnapshotStore

_ASK_TICKS: Final = 3


class Fitness:
    """What one member knows of its lag."""

    def __init__(self, replica: Replica, requests: Requests, sender: Sender, snapshots: SnapshotStore) -> None:
        self.is_asking = False
        """One of the reads that wait is this part's."""
        self._replica = replica
        self._requests = requests
        self._sender = sender
        self._lag_ticks = max(replica.options.election_ticks, requests.timeout_ticks if replica.state.is_async else 0)
        """How long committed entries may wait. An async `apply` is slow on all members at once, which still serve."""
        self._was_fit = False
        self._was_behind = True
        self._known = self._mark = replica.storage.initial_state()[0].commit
        """The highest index that is known to be committed; and the one to reach, since `_age` ticks."""
        self._age = 0
        self._unsure_ticks: int | None = 0
        """The ticks for which it has had a leader and not known how far that is; None if it knows."""
        self._snapshot_index = 0
        """That of the last snapshot that a leader has sent."""
        self._behind_ticks = 0
        """The ticks since it has begun to catch up with a leader; 0 while it is not behind."""
        self._early_index = 0
        """The end of its log in the first election timeout of these ticks. Later entries may have taken long."""
        self._snapshots = snapshots
        self._old_loss = ""
        """The core never withdraws its suspicion of a lost log. This one was followed by catching up."""

    def why_unfit(self) -> str:
        """Return why the others cannot count on this member; empty if they can."""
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
        """Return why this member will not catch up by waiting, and what the operator can do; otherwise empty."""
        if not self._is_behind():
            return ""
        if reason := self._snapshots.why_not_taken(self._replica.group):
            return f"it cannot write the leader's snapshot ({reason}): give its volume more space, or repair it"
        loss = self._replica.node.status().log_loss_suspected
        if loss and loss != self._old_loss:
            return (
                f"it has lost entries that it had acknowledged ({loss}). Start it with the data directory that it had "
                "last; if that is gone, replace this node, or empty the volume of a replica without an id"
            )
        return ""

    @property
    def is_catching_up(self) -> bool:
        """True from the start until this node has applied what its leader has committed."""
        return not self._was_fit and self._is_behind()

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
        except (CompactedError, UnavailableError):  # The log and the state take a snapshot at different times.
            return False

    def _has_applied_mark(self) -> bool:
        return self._unsure_ticks is None and self._replica.state.applied >= self._mark

    def _needs_prompt_read(self) -> bool:
        replica = self._replica
        is_slow = self._behind_ticks > self._lag_ticks
        return is_slow and replica.state.applied > self._early_index and not replica.leads

    def note_commit(self, index: int) -> None:
        """Take the leader's commit index."""
        if index > self._known:
            self._known = index
        if self._unsure_ticks is not None:
            self._unsure_ticks, self._mark, self._age = None, self._known, 0

    def note_snapshot(self, index: int) -> None:
        """Take note that the leader sends a snapshot. It goes on committing, and sends no appends that say so."""
        self.note_commit(index)
        self._snapshot_index, self._unsure_ticks = index, 0
        self._was_behind, self._mark, self._age = True, self._known, 0

    def note_rest(self) -> None:
        """Take note that the group rests: this node has applied the leader's last entry, and gets no more ticks."""
        self._behind_ticks = 0
        self.note_commit(self._replica.state.applied)
        self.on_ticks(0)

    def note_leader(self) -> None:
        """Take note that there is a new leader."""
        self.doubt()
        if self._replica.leads:
            self.note_commit(self._replica.node.basic_status().last_index)

    def doubt(self) -> None:
        """Forget how far the leader is: it is another one, or something of it was lost."""
        self._was_behind = self._is_behind()
        if self._unsure_ticks is None:
            self._unsure_ticks, self._known = 0, self._replica.state.applied

    def on_ticks(self, ticks: int, is_in_long_call: bool = False) -> None:
        """Time passed: judge anew, announce a change, and ask how far the leader is if nothing else says so."""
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
        elif self._was_behind and (has_leader or self._behind_ticks):  # A large append holds up the heartbeats.
            self._behind_ticks += ticks
            if self._behind_ticks <= self._lag_ticks:
                self._early_index = replica.node.basic_status().last_index
        if has_reached or self._age > self._lag_ticks:
            self._was_behind, self._mark, self._age = not has_reached, self._known, 0
            self._was_fit |= has_reached
        is_unsure = (self._unsure_ticks or 0) >= _ASK_TICKS
        needs_read = is_unsure or (self._needs_prompt_read() and self._has_applied_mark())
        if has_leader and needs_read and not (replica.life.refusal or self.is_asking):
            with suppress(NotServedError):  # too many reads wait
                self._requests.read().add_done_callback(
                    partial(self._note_answer, replica.state.applied, self._behind_ticks)
                )
                self.is_asking = True
        self._sender.announce_own(BEHIND, int(bool(replica.life.refusal) or is_in_long_call or self._is_behind()))

    def _note_caught_up(self) -> None:
        self._behind_ticks = 0
        self._snapshots.forget_not_taken(self._replica.group)
        self._old_loss = self._replica.node.status().log_loss_suspected

    def _note_answer(self, applied_before: int, behind_ticks_before: int, read: asyncio.Future[None]) -> None:
        self.is_asking = False
        # A read that has waited for a snapshot says only how far the leader was before that.
        if read.exception() is None and applied_before >= self._snapshot_index:
            self.note_commit(self._replica.state.applied)
            is_prompt = self._behind_ticks - behind_ticks_before <= self._lag_ticks
            if is_prompt or self._replica.state.applied == applied_before:
                self._behind_ticks = 0
