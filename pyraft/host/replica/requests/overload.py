"""Admission control: limits the pending requests on this node, so that the accepted ones are answered in time.

A request that times out after it was sent costs as much as one that is answered. So new requests are refused, before
they are sent, while one of these holds:

    applying is behind     at the measured rate, applying the local log takes most of the request timeout
    answers come late      requests time out although answers keep coming: a link, a disk or the leader is saturated

A group without a quorum is not overloaded: it answers nothing, and only `GroupOptions.max_requests` limits it.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import Final, NamedTuple

from pyraft import NodeLike
from pyraft.host.replica.machine.state import ReplicaState
from pyraft.host.replica.requests.outbox import Outbox

logger = logging.getLogger(__name__)

_MIN_TICKS: Final = 5
_MAX_TICKS: Final = 20
"""The apply rate is measured over this range of ticks, during all of which applying must have been behind."""
_SHARE: Final = 0.6
"""The fraction of the request timeout that a request may spend queued behind others."""
_REMEMBERED: Final = 24
"""A timed-out request limits admission for at most this many request timeouts."""
_QUIET: Final = 6
"""Refusals are logged again only after this many request timeouts without a refusal."""

_BEHIND: Final = "this node is overloaded: its state machine applies requests more slowly than they come"
_LATE: Final = "the group is overloaded: it answers requests more slowly than they come"
_REFUSING: Final = (
    "group %s: new requests are refused, because %s; send fewer, make them cheaper, or raise `request_seconds`"
)


class _Applied(NamedTuple):
    """A sample of apply progress: the tick, the applied index and the number of applied requests."""

    clock: int
    entries: int
    requests: int


class OverloadControl:
    """Adjusts an outbox's limit on pending requests at each tick."""

    def __init__(self, name: str, node: NodeLike, state: ReplicaState, outbox: Outbox, timeout_ticks: int) -> None:
        """Set up the control. `timeout_ticks` is the request timeout in ticks."""
        self._name = name
        self._node = node
        self._state = state
        self._outbox = outbox
        self._timeout_ticks = timeout_ticks
        self._quiet_until = 0
        self._clock = 0
        self._committed = 0
        """The commit index at the last tick on which the group was not idle."""
        self._index = state.index
        self._applied: list[_Applied] = []
        self._answers: deque[tuple[int, int]] | None = None
        """Recent (clock, total answers) samples, for the answer rate; None while the group is idle."""
        self._answered_at = self._answering_since = 0
        self._timeouts = 0
        self._abandoned = 0
        """Number of timed-out requests still in flight. The next answers will be for these."""
        self._answered_entry = 0
        self._late_until = 0

    def on_ticks(self, ticks: int) -> None:
        """Advance by `ticks`, and recompute the limit on pending requests."""
        self._clock += ticks
        outbox = self._outbox
        if self._state.index == self._index and not len(outbox) and not outbox.overload:
            self._answers, self._timeouts = None, outbox.timeouts
            self._applied.clear()
            return
        rooms = ((self._room_by_applying(), _BEHIND), (self._room_by_answers(), _LATE))
        room, reason = min(((room, reason) for room, reason in rooms if room is not None), default=(0, ""))
        if outbox.has_refused and outbox.overload:
            if self._clock >= self._quiet_until:
                logger.warning(_REFUSING, self._name, outbox.overload)
            self._quiet_until = self._clock + _QUIET * self._timeout_ticks
        outbox.limit(room, reason)

    def _room_by_applying(self) -> int | None:
        """Return a limit on pending requests if applying has lagged by over a tick for a while; otherwise None."""
        state, samples = self._state, self._applied
        status = self._node.basic_status()
        is_behind = state.index < self._committed
        has_moved, self._index, self._committed = state.index != self._index, state.index, status.commit
        if not is_behind:
            samples.clear()
            return None
        if has_moved:  # pauses for a save or an install must not distort the rate
            samples.append(_Applied(self._clock, state.index, state.requests_applied))
            del samples[:-_MAX_TICKS]
        if len(samples) < _MIN_TICKS:
            return None
        ticks, entries, requests = (last - first for first, last in zip(samples[0], samples[-1], strict=True))
        ahead = (status.last_index - state.index) * ticks / entries
        return len(self._outbox) + int((_SHARE * self._timeout_ticks - ahead) * max(requests, 1) / ticks)

    def _room_by_answers(self) -> int | None:
        """Return a limit from the answer rate if requests time out although answers arrive; otherwise None."""
        outbox, clock, span = self._outbox, self._clock, int(_SHARE * self._timeout_ticks)
        if self._answers is None:
            self._answers = deque([(clock, outbox.answers)])
            self._answering_since, self._abandoned = clock, 0
        answers = self._answers
        timeouts, self._timeouts = outbox.timeouts - self._timeouts, outbox.timeouts
        self._abandoned = max(0, self._abandoned + timeouts - (outbox.answers - answers[-1][1]))
        if outbox.answered_entry != self._answered_entry:  # earlier timed-out requests are answered or lost
            self._answered_entry, self._abandoned = outbox.answered_entry, min(self._abandoned, timeouts)
        if outbox.answers != answers[-1][1]:
            self._answered_at = clock
            answers.append((clock, outbox.answers))
        while len(answers) > 1 and answers[1][0] <= clock - span:
            answers.popleft()
        if clock - self._answered_at > span:
            self._answering_since, self._abandoned, self._late_until = clock, 0, 0
        elif timeouts and clock - self._answering_since > span:
            self._late_until = clock + _REMEMBERED * self._timeout_ticks
        elif not (self._abandoned or outbox.has_refused) and outbox.longest_wait < span // 2:
            self._late_until = 0
        return outbox.answers - answers[0][1] - self._abandoned if clock < self._late_until else None
