"""Collaborators: what all links of a transport share."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from random import Random
from typing import Protocol

from pyraft.host.base.figures import Figures
from pyraft.host.net.handshake import Dialer
from pyraft.host.net.limits import Limits
from pyraft.host.net.nodes import NodeTable, Refusal
from pyraft.host.net.quiet_log import QuietLog
from pyraft.host.net.transfer import Transfers


class Reporter(Protocol):
    """Takes note of what became of messages; passes nothing on from within a call of the host's own."""

    def unreachable(self, group: int, peer: int) -> None:
        """Take note that a message was lost."""
        ...

    def snapshot_done(self, group: int, peer: int, ok: bool) -> None:
        """Take note that a snapshot arrived, or did not."""
        ...

    def snapshot_damaged(self, group: int) -> None:
        """Take note that the last snapshot of a group cannot be read here."""
        ...

    def group_refused(self, peer: int, group: int, founding: int, text: str) -> None:
        """Take note that `peer` does not serve a group."""
        ...

    def refused(self, code: Refusal) -> None:
        """Take note that a peer refused this node, or this node the peer."""
        ...


@dataclass(frozen=True, slots=True)
class Collaborators:
    """The objects that all links of a transport share."""

    nodes: NodeTable
    dialer: Dialer
    limits: Limits
    reports: Reporter
    log: QuietLog
    random: Random
    figures: Figures
    transfers: Transfers
    verdict: Callable[[int, Refusal | None], None]
    first_notes: Callable[[], Iterable[tuple[int, bytes]]]
