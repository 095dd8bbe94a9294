"""Slot: one slot in one group, and the steps of its moves.

    at the group that receives it                       at the group that has it

    UNSET ─PREPARE─> IMPORTING ─OWN─> RUNNING           RUNNING ─FREEZE─> MIGRATING ─DROP─> UNSET
      ^                  │ FILL, FILL, ...                 ^                  │
      └──────CANCEL──────┘                                 └───────THAW───────┘

Every step contains the number of its move: the version of the map with which the move began. `epoch` is the highest
number that the slot has seen in this group. It is never deleted. The first step of a move needs a higher number, and
the other steps need the number of the current move. A step that does not fit changes nothing. So each step may arrive
twice, late, or from two movers at the same time. The reply is always the present state of the slot.

Invariants, over all groups:

- A slot runs in at most one group. FREEZE stops it at the source. Only OWN starts it at the receiver, and OWN needs the
  checksum of the frozen records. Only THAW restarts it at the source, and THAW needs a CANCEL at the receiver. After
  CANCEL, OWN has no effect. So the receiver's log decides.
- A cancelled move has used up its number in both groups, so late copies of its steps change nothing. The exception is
  `Carrier.take_back`, which uses up the number only at the source.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct, error
from typing import Final, NamedTuple

from .commands import Code, Order, Reply, Step
from .records import BUCKETS, SUM_BYTES, BaseRecords, Page, Records, add_up
from .sessions import check_record

_VIEW: Final = Struct(">BQQ")


class SlotStatus(IntEnum):
    """A slot's status in one group. The names come from eraft."""

    UNSET = 0
    """The group does not have the slot."""
    RUNNING = 1
    """The group serves the slot."""
    MIGRATING = 2
    """The slot is frozen: the group does not serve it, but keeps the records. DROP deletes them; THAW resumes it."""
    IMPORTING = 3
    """The group is receiving the slot's records."""


class View(NamedTuple):
    """A point-in-time view of a slot in one group. `sums` holds the checksums of its buckets."""

    status: SlotStatus
    epoch: int
    peer: int
    sums: bytes

    def encode(self) -> bytes:
        """Encode this view."""
        return _VIEW.pack(self.status, self.epoch, self.peer) + self.sums

    @staticmethod
    def decode(data: bytes) -> View:
        """Read what `encode` wrote. Raises ValueError."""
        try:
            status, epoch, peer = _VIEW.unpack_from(data)
        except error:
            raise ValueError("the view of a slot is truncated") from None
        return View(SlotStatus(status), epoch, peer, data[_VIEW.size :])

    def buckets_unlike(self, other: View) -> int:
        """Return a bitmask of the buckets whose records differ from those in `other`."""
        if self.sums == other.sums:
            return 0
        places = range(0, BUCKETS * SUM_BYTES, SUM_BYTES)
        unlike = (self.sums[at : at + SUM_BYTES] != other.sums[at : at + SUM_BYTES] for at in places)
        return sum(differs << bucket for bucket, differs in enumerate(unlike))

    def total(self) -> bytes:
        """Return the checksum of all records, as `Records.total` does."""
        return add_up(self.sums)


class Slot:
    """A slot in one group. `peer` is the group that it is moving or has moved to, or 0."""

    __slots__ = ("epoch", "peer", "records", "status")

    def __init__(
        self, status: SlotStatus = SlotStatus.UNSET, epoch: int = 0, peer: int = 0, records: BaseRecords | None = None
    ) -> None:
        self.status = status
        self.epoch = epoch
        self.peer = peer
        self.records = Records() if records is None else records

    def view(self) -> View:
        """Return a view of the slot's current state."""
        return View(self.status, self.epoch, self.peer, self.records.sums())

    def refusal(self) -> Reply | None:
        """Return the refusal to send to clients, or None if this group serves the slot."""
        if self.status is SlotStatus.RUNNING:
            return None
        if self.status is SlotStatus.IMPORTING:
            return Reply(Code.IMPORTING)
        if not self.peer:
            return Reply(Code.NOT_HERE)
        is_away = self.status is SlotStatus.UNSET
        return Reply(Code.MOVED if is_away else Code.MIGRATING, self.peer.to_bytes(8))

    def writable(self) -> BaseRecords:
        """Return the records for modification, copying them first if they are shared."""
        if self.records.is_shared:
            self.records = self.records.copy()
        return self.records

    def obey(self, order: Order) -> None:
        """Apply a move step if it matches the slot's status and epoch. Raises ValueError if its data is malformed."""
        step, number = order.step, order.number
        is_new = number > self.epoch
        is_under_way = number == self.epoch
        match self.status:
            case SlotStatus.UNSET if is_new and step is Step.PREPARE:
                self._become(SlotStatus.IMPORTING, number)
            case SlotStatus.UNSET if is_new and step is Step.CANCEL:
                self._become(SlotStatus.UNSET, number)
            case SlotStatus.IMPORTING if is_under_way:
                self._import(order)
            case SlotStatus.RUNNING if is_new and step is Step.FREEZE:
                self._become(SlotStatus.MIGRATING, number, int.from_bytes(order.data))
            case SlotStatus.RUNNING if is_new and step is Step.THAW:
                self._become(SlotStatus.RUNNING, number)
            case SlotStatus.MIGRATING if is_under_way and step is Step.THAW:
                self._become(SlotStatus.RUNNING, number)
            case SlotStatus.MIGRATING if is_under_way and step is Step.DROP:
                self._become(SlotStatus.UNSET, number, self.peer)
                self.records = self.records.emptied()

    def _import(self, order: Order) -> None:
        """Apply FILL, OWN or CANCEL to a slot that is being imported."""
        if order.step is Step.FILL:
            page = Page.decode(order.data)
            for record in page.records:
                check_record(*record)
            self.writable().replace(page)
        elif order.step is Step.OWN and order.data == self.records.total():
            self._become(SlotStatus.RUNNING, order.number)
        elif order.step is Step.CANCEL:
            self._become(SlotStatus.UNSET, order.number)
            self.records = self.records.emptied()

    def _become(self, status: SlotStatus, epoch: int, peer: int = 0) -> None:
        self.status, self.epoch, self.peer = status, epoch, peer
