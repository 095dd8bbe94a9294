"""The objects that all links of a transport share."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random
from typing import NamedTuple, Protocol

from pyraft.host.base.metrics import HostMetrics
from pyraft.host.net.handshake import Dialer
from pyraft.host.net.nodes import NodeTable
from pyraft.host.net.transfer import Transfers
from pyraft.net.limits import Limits
from pyraft.net.quiet_log import QuietLog
from pyraft.net.refusal import Refusal


class Reporter(Protocol):
    """Records the outcome of sent messages. It never calls back into the host from within a call that the host made."""

    def unreachable(self, group: int, peer: int) -> None:
        """Record that a message to `peer` was lost."""
        ...

    def snapshot_done(self, group: int, peer: int, ok: bool) -> None:
        """Record whether a snapshot reached `peer`."""
        ...

    def snapshot_damaged(self, group: int) -> None:
        """Record that this node cannot read its latest snapshot of `group`."""
        ...

    def group_refused(self, peer: int, group: int, founding: int, text: str) -> None:
        """Record that `peer` does not serve `group`."""
        ...

    def refused(self, code: Refusal) -> None:
        """Record that a peer refused this node, or that this node refused a peer."""
        ...


class Collaborators(NamedTuple):
    """The objects that all links of a transport share."""

    nodes: NodeTable
    dialer: Dialer
    limits: Limits
    reports: Reporter
    log: QuietLog
    random: Random
    metrics: HostMetrics
    transfers: Transfers
    verdict: Callable[[int, Refusal | None], None]
    first_notes: Callable[[], Iterable[tuple[int, bytes]]]
