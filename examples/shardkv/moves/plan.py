"""Derives a move's next step from the slot's state in both groups, so no process has to store a move's progress.

    receiver      source       next
    older epoch   any          PREPARE, or CANCEL if the move is to be undone
    IMPORTING     RUNNING      COPY what differs, while the source serves; FREEZE when little is left
    IMPORTING     MIGRATING    COPY the rest; OWN when nothing differs
    RUNNING       not UNSET    DROP
    RUNNING       UNSET        MOVED: the meta group is informed
    UNSET         older epoch  THAW, so that late steps of this move find its number used up
    UNSET         MIGRATING    THAW
    UNSET         RUNNING      UNDONE: the meta group is informed
    any           taken back   UNDONE (`Carrier.take_back`)

A step's preconditions hold until the step is done or the move has ended. So the views may be stale, and two movers may
carry out the same move at the same time.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from ..shard.slot import SlotStatus, View

FEW_BUCKETS: Final = 4
"""Freeze the slot once at most this many buckets differ. They are then copied while the slot is unavailable."""
MAX_COPIES: Final = 5
"""Freeze anyway after this many copy passes, in case clients write as fast as the slot is copied."""


class Next(Enum):
    """The possible next actions of a move."""

    PREPARE = auto()
    COPY = auto()
    FREEZE = auto()
    OWN = auto()
    DROP = auto()
    CANCEL = auto()
    THAW = auto()
    MOVED = auto()
    UNDONE = auto()
    OVER = auto()
    """Another mover has already ended this move."""


def next_step(number: int, is_cancelled: bool, source: View | None, target: View, copies: int) -> Next:
    """Return the next action for move `number`.

    `source` is None if the slot had no owner yet. `copies` counts the copy passes so far.
    """
    if source is not None and is_taken_back(number, source):
        return Next.UNDONE
    if target.epoch > number or (source is not None and source.epoch > number):
        return Next.OVER
    if target.epoch < number:
        return Next.CANCEL if is_cancelled else Next.PREPARE
    if target.status is SlotStatus.IMPORTING:
        return Next.CANCEL if is_cancelled else _fill(number, source, target, copies)
    if target.status is SlotStatus.RUNNING:
        return Next.MOVED if source is None or source.status is SlotStatus.UNSET else Next.DROP
    is_back = source is None or (source.epoch == number and source.status is SlotStatus.RUNNING)
    return Next.UNDONE if is_back else Next.THAW


def is_taken_back(number: int, source: View) -> bool:
    """Return True if move `number` was taken back, so the source keeps the slot whatever the receiver holds."""
    return source.status is SlotStatus.RUNNING and source.epoch == number + 1


def _fill(number: int, source: View | None, target: View, copies: int) -> Next:
    """Return the next action while the receiver is importing: COPY, FREEZE or OWN."""
    if source is None:
        return Next.OWN
    unlike = source.buckets_unlike(target).bit_count()
    if source.epoch == number:
        return Next.COPY if unlike else Next.OWN
    return Next.COPY if unlike > FEW_BUCKETS and copies < MAX_COPIES else Next.FREEZE
