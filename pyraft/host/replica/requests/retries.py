"""Decides when a member resends a forwarded request or a read to its leader.

    a new leader                            at once (triggered by the driver)
    a reported loss                         at the next tick, with a growing back-off if losses continue
    a later request was answered first      at the next tick
    silence                                 after a back-off that doubles

Connections preserve order and report losses. So silence nearly always means that something is slow, and a retry would
make it slower.

A loss is a broken connection to or from the leader, a full queue, or the leader's report that it dropped a proposal;
repeated losses delay the retry by up to 2 s. Silence is 3 s without any answer, plus 1 s for each 64 KiB pending,
doubling up to a minute. The member then retries once it has applied the log that it had at that point, and no data is
arriving from the leader. A read is retried for the first two reasons, and after 1 s of silence, doubling up to 16 s.
"""

from __future__ import annotations

from typing import Final

from pyraft import NodeLike
from pyraft.host.replica.requests.outbox import Outbox
from pyraft.host.replica.requests.reads import Reads

_FIRST_TIMEOUTS: Final = 3
_LAST_TIMEOUTS: Final = 60
"""The initial and the maximum back-off after silence, in election timeouts."""
_LOSS_TIMEOUTS: Final = 2
"""Maximum delay between a reported loss and the retry, in election timeouts."""
_MIN_BYTES_PER_SECOND: Final = 64 << 10
"""Assumed minimum link speed. The back-off is extended by the time to send the pending requests at this rate."""


class Retries:
    """The retry timers of one group on this node."""

    def __init__(self, node: NodeLike, outbox: Outbox, reads: Reads, timeout: int, tick_seconds: float) -> None:
        """Set up the timers. `timeout` is the election timeout in ticks."""
        self._node = node
        self._outbox = outbox
        self._reads = reads
        self._timeout = timeout
        self._bytes_a_tick = _MIN_BYTES_PER_SECOND * tick_seconds
        self._answers = 0
        self._silence = 0
        """Ticks for which requests have been in flight since the last answer or retry."""
        self._back_off = _FIRST_TIMEOUTS * timeout
        self._has_retried = False
        """True if requests were resent after silence, and nothing has been answered since."""
        self._mark = 0
        """The last log index when the back-off expired. The retry waits until it is applied, as the log may hold the
        requests.
        """
        self._is_lost = False
        self._since_loss = 0
        """Ticks since the last retry that a loss caused."""
        self._loss_back_off = 0

    def note_leader(self) -> None:
        """Resend all requests and reads to the new leader, since those sent to the old one may be lost."""
        self._back_off, self._has_retried, self._loss_back_off = _FIRST_TIMEOUTS * self._timeout, False, 0
        self._send_again()
        self._reads.ask_again()

    def note_loss(self) -> None:
        """Record that a message to or from the leader was dropped."""
        self._is_lost = self._is_lost or bool(len(self._outbox) or len(self._reads))

    def note_congestion(self) -> None:
        """Reset the silence timer: data from the leader is still arriving, and the answers may be queued behind it."""
        self._silence = 0

    def on_ticks(self, ticks: int, applied: int) -> None:
        """Advance a non-leader by `ticks`, and resend requests if that is due. `applied` is its applied index."""
        outbox = self._outbox
        self._since_loss += ticks
        if self._is_lost and self._since_loss >= self._loss_back_off:
            self._retry_lost()
        elif outbox.answers != self._answers:
            if not self._has_retried and self._silence < _FIRST_TIMEOUTS * self._timeout:
                self._back_off = _FIRST_TIMEOUTS * self._timeout
            self._answers, self._silence, self._mark, self._has_retried = outbox.answers, 0, 0, False
            outbox.send_overtaken_again()
        elif outbox.awaits_answer:
            self._silence += ticks
            if self._silence >= self._back_off + int(outbox.size / self._bytes_a_tick):
                self._retry_silent(applied)
        else:
            self._silence = self._mark = 0

    def _retry_lost(self) -> None:
        longest = _LOSS_TIMEOUTS * self._timeout
        is_new = self._since_loss > 2 * longest
        self._loss_back_off = 1 if is_new else min(2 * self._loss_back_off + 1, longest)
        self._since_loss = 0
        self._send_again()
        self._reads.ask_again()

    def _retry_silent(self, applied: int) -> None:
        last = self._node.basic_status().last_index
        self._mark = min(self._mark or last, last)  # the leader may have replaced the end of this log
        if applied >= self._mark:
            self._back_off = min(2 * self._back_off, _LAST_TIMEOUTS * self._timeout)
            self._has_retried = True
            self._send_again()

    def _send_again(self) -> None:
        self._is_lost = False
        self._silence = self._mark = 0
        self._outbox.send_all_again()
