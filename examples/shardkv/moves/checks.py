"""Validates move steps that arrive at the client port, before they reach the log.

A step that belongs to no move could freeze a slot forever, or delete its only copy. With TLS, only nodes may send
steps. Without TLS anyone can pose as a node, so each step is also checked against the map.
"""

from __future__ import annotations

from typing import Final

from pyraft.host import NotServedError, RequestRefusedError

from ..meta.cluster_map import ClusterMap
from ..shard.commands import Order, Step, decode_command

AT_SOURCE: Final = frozenset({Step.FREEZE, Step.DROP, Step.THAW})
"""The steps sent to a move's source group. The others go to the receiver."""

_USE_CTL: Final = "use `shardkv ctl move` or `shardkv ctl cancel`"


def refuse_order(data: bytes) -> None:
    """Raise RequestRefusedError for any step of a move."""
    if (order := _order_in(data)) is not None:
        raise RequestRefusedError("argument", f"{order.step.name} needs the certificate of a node; {_USE_CTL}")


def check_order(found: ClusterMap, group: int, data: bytes) -> None:
    """Raise RequestRefusedError for a step that no move in the map requires of `group`.

    If the step's move may be in a newer map, raise NotServedError instead, so that the mover retries.
    """
    order = _order_in(data)
    if order is None or _is_asked_for(found, group, order):
        return
    text = f"version {found.version} of the map has no move {order.number} of slot {order.slot}"
    if order.number > found.version:
        raise NotServedError(text, may_still_happen=False)
    raise RequestRefusedError("argument", f"{text} that needs {order.step.name} in group {group}; {_USE_CTL}")


def _is_asked_for(found: ClusterMap, group: int, order: Order) -> bool:
    move = found.moves.get(order.slot)
    if move is None or group != (found.owners[order.slot] if order.step in AT_SOURCE else move.to):
        return False
    if order.step is Step.FREEZE and int.from_bytes(order.data) != move.to:
        return False
    is_taken_back = order.step is Step.THAW and order.number == move.number + 1  # see `Carrier.take_back`
    return order.number == move.number or is_taken_back


def _order_in(data: bytes) -> Order | None:
    if len(data) < 2 or data[1] < Step.PREPARE:  # avoid decoding client operations twice
        return None
    try:
        command = decode_command(data)
    except ValueError:  # a malformed command changes nothing when applied
        return None
    return command if isinstance(command, Order) else None
