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

- A slot runs in at most one group. It stops here by FREEZE, and runs there only by OWN, which needs the total of the
  frozen records. It runs here again only by THAW, which needs the CANCEL there. After the CANCEL, OWN has no effect. So
  the log of the receiving group decides.
- A cancelled move has used up its number in both groups, so late copies of its steps change nothing.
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
    """The relation of a group to a slot. The names are eraft's."""

    UNSET = 0
    """None."""
    RUNNING = 1
    """It serves the slot."""
    MIGRATING = 2
    """It had the slot, and keeps the records until another group has them; it serves nothing."""
    IMPORTING = 3
    """It receives the records."""


class View(NamedTuple):
    """The state of a slot in a group at some moment. `sums`: those of its buckets."""

    status: SlotStatus
    epoch: int
    peer: int
    sums: bytes

    def encode(self) -> bytes:
        """Return it as bytes."""
        return _VIEW.pack(self.status, self.epoch, self.peer) + self.sums

    @staticmethod
    def decode(data: bytes) -> View:
        """Read what `encode` wrote. Raises ValueError."""
        try:
            status, epoch, peer = _VIEW.unpack_from(data)
        except error:
            raise ValueError("expected the view of a slot, got less") from None
        return View(SlotStatus(status), epoch, peer, data[_VIEW.size :])

    def buckets_unlike(self, other: View) -> int:
        """Return the buckets in which the records differ."""
        if self.sums == other.sums:
            return 0
        places = range(0, BUCKETS * SUM_BYTES, SUM_BYTES)
        unlike = (self.sums[at : at + SUM_BYTES] != other.sums[at : at + SUM_BYTES] for at in places)
        return sum(differs << bucket for bucket, differs in enumerate(unlike))

    def total(self) -> bytes:
        """Return `Records.total` of the records."""
        return add_up(self.sums)


class Slot:
    """A slot in one group. `peer`: the group to which it goes or went, 0 if none."""

    __slots__ = ("epoch", "peer", "records", "status")

    def __init__(
        self, status: SlotStatus = SlotStatus.UNSET, epoch: int = 0, peer: int = 0, records: BaseRecords | None = None
    ) -> None:
        self.status = status
        self.epoch = epoch
        self.peer = peer
        self.records = Records() if records is None else records

    def view(self) -> View:
        """Return it as it is now."""
        return View(self.status, self.epoch, self.peer, self.records.sums())

    def refusal(self) -> Reply | None:
        """Return what a client is answered if the slot is not served here; None if it is."""
        if self.status is SlotStatus.RUNNING:
            return None
        if self.status is SlotStatus.IMPORTING:
            return Reply(Code.IMPORTING)
        if not self.peer:
            return Reply(Code.NOT_HERE)
        is_away = self.status is SlotStatus.UNSET
        return Reply(Code.MOVED if is_away else Code.MIGRATING, self.peer.to_bytes(8))

    def writable(self) -> BaseRecords:
        """Return the records, to be changed."""
        if self.records.is_shared:
            self.records = self.records.copy()
        return self.records

    def obey(self, order: Order) -> None:
        """Carry out a step, if it fits. Raises ValueError if its data is none."""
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
        """Carry out a step of the move by which the slot comes here."""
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
