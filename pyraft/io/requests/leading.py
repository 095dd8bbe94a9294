"""What only a leader does: it promotes learners, and hands over. On other nodes, `status().progress` is empty."""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from typing import Final

from pyraft import ProgressState, ProposalDroppedError
from pyraft.io.requests.changes import Changes
from pyraft.io.requests.pending import POLL_SECONDS, RETRY_SECONDS, Pending
from pyraft.io.requests.stored import change_context
from pyraft.promotion import CatchUp, best_voter
from raftpb import ConfChange, ConfChangeType

_CATCH_UP_SECONDS: Final = 1.0
"""A learner has caught up when it is at most this far behind the leader."""
_LOOK_SECONDS: Final = 0.05
_HAND_OVER_SECONDS: Final = 1.0


class Promotions:
    """Makes each learner a voter once it has caught up."""

    def __init__(self, pending: Pending, changes: Changes) -> None:
        self._pending = pending
        self._changes = changes
        self._catch_up = CatchUp(margin=0, round_length=_CATCH_UP_SECONDS)
        self._looked_at = self._next_look = -math.inf

    def look(self) -> None:
        """Propose a promotion if one is due. Call it after each Ready, of which a leader has one for each heartbeat."""
        learners, node = self._changes.learners, self._pending.node
        if not learners:
            self._catch_up.reset()
            return
        now = self._pending.loop.time()
        if now < self._next_look:
            return
        status = node.status()
        elapsed, self._looked_at, self._next_look = now - self._looked_at, now, now + _LOOK_SECONDS
        if not status.progress:
            self._catch_up.reset()
        elif ids := self._catch_up.find(status, elapsed).intersection(learners):
            self._next_look = now + RETRY_SECONDS
            context = change_context(b"", self._changes.members.addresses[min(ids)])
            with suppress(ProposalDroppedError):
                node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, min(ids), context))
            self._pending.wake_loop()


async def hand_over(pending: Pending) -> None:
    """Transfer the leadership, and return once this node does not lead or nobody can take over."""
    deadline = pending.loop.time() + _HAND_OVER_SECONDS
    while not pending.is_stopped and pending.loop.time() < deadline:
        status = pending.node.status()
        reachable = [
            id
            for id, one in status.progress.items()
            if id != status.id and not one.is_learner and one.state is ProgressState.StateReplicate
        ]
        if not reachable:
            return
        if status.lead_transferee not in reachable and (heir := best_voter(reachable, status.progress)) is not None:
            pending.node.transfer_leader(heir)
            pending.wake_loop()
        await asyncio.sleep(POLL_SECONDS)
