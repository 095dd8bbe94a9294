"""The cluster of hosts and its groups, as the random test actions see them."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Any, Final, TypeVar

from pyraft.host import Members, TlsFiles
from rafttest.host_sim.application import Application
from rafttest.host_sim.checker.history import History

T = TypeVar("T")

OWN_TASK: Final = "of the test"
"""Task name that distinguishes the test's tasks from the host's."""


class GroupFacts:
    """What the test knows about one group, combined from all its members."""

    def __init__(self, founders: Collection[int]) -> None:
        self.founders = tuple(sorted(founders))
        self.members = Members()
        """The latest membership that any member has applied."""
        self.needed = set(founders)
        """Current and prospective members. A node is dropped once a completed `change` confirms its removal."""
        self.destroyed: set[int] = set()
        """Nodes on which `destroy_group` has been called for this group."""
        self.changes = 0
        """Number of `change` calls in flight."""
        self.transfers = 0
        """Number of `transfer` calls in flight."""
        self.unsure_version = -1
        """The membership version on top of which a change with an unknown outcome may still apply, or -1."""

    @property
    def is_settled(self) -> bool:
        """True if no membership change is in progress or can still take effect."""
        members = self.members
        return members.goal is None and not (members.is_joint or self.changes) and members.version > self.unsure_version


class World(ABC):
    """The cluster under test. Its first group is never destroyed on a member."""

    client_tls: TlsFiles | None = None
    """The TLS files for clients and client ports, or None for plain TCP."""
    cancel_share = 0.25
    """Fraction of calls that are cancelled."""
    has_quorum_reads = True
    """If True, some reads use `quorum=True`."""
    has_forwarding = True
    """If True, all client ports and most clients have `forward=True`."""
    longest_seconds = 60.0
    """Time limit for a call that has no timeout of its own, or a longer one than this."""
    slack_seconds = 5.0
    """Grace period by which a call may overrun its timeout."""
    most_nodes = 6
    most_groups = 3

    def __init__(self, application: Application, first_group: str, founders: Collection[int]) -> None:
        self.application = application
        self.first_group = first_group
        self.groups = {first_group: GroupFacts(founders)}
        self.histories: dict[str, History] = {}
        self.staying: set[int] = set()
        """Nodes that membership changes must not remove."""
        self.allows_changes = True
        """If False, test actions neither change membership nor bootstrap new groups."""
        self.numbers = 0
        """The most recently assigned request number."""

    @abstractmethod
    def sites(self) -> Sequence[Any]:
        """Return each `Site` that has started and not ended, in the order of the ids."""

    @abstractmethod
    def new_node(self) -> tuple[int, str]:
        """Return the id and the address of a new node, which starts soon and asks to join."""

    @abstractmethod
    def retire(self, id: int) -> None:
        """Permanently shut down a node that no group needs."""

    @abstractmethod
    def report(self, invariant: str, detail: str) -> None:
        """Record a violation of `invariant`."""

    def count(self, what: str, many: int = 1) -> None:  # noqa: B027
        """Count a coverage point."""

    def meet(self, kind: str, group: str) -> None:  # noqa: B027
        """Record that a feature or fault from `feature_pairs.KINDS` is active in `group` now."""

    def note(self, text: str) -> None:  # noqa: B027
        """Add an event to the trace."""

    def now(self) -> float:
        """Return the current time on the clock that all sites share."""
        return asyncio.get_running_loop().time()

    async def run_client(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work` as a remote client program. `work` must close everything that it opens."""
        return await work()

    def history(self, group: str) -> History:
        if group not in self.histories:
            self.histories[group] = History(self.report)
        return self.histories[group]

    def next_number(self) -> int:
        """Return a number that no other request has."""
        self.numbers += 1
        return self.numbers

    def needed(self) -> set[int]:
        """Return the nodes that are current or prospective members of any group."""
        return {id for facts in self.groups.values() for id in facts.needed}
