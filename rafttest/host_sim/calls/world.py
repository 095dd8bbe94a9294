"""World: a cluster of hosts as drawn calls see it, and what is known of each of its groups."""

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
"""The name of each task that is not the host's."""


class GroupFacts:
    """What is known of one group, from all its members together."""

    def __init__(self, founders: Collection[int]) -> None:
        self.founders = tuple(sorted(founders))
        self.members = Members()
        """The newest that any member has applied."""
        self.needed = set(founders)
        """Nodes that are members or may become some, until a `change` has said that they can be switched off."""
        self.destroyed: set[int] = set()
        """Nodes on which somebody has begun to destroy it."""
        self.changes = 0
        """Calls of `change` that are under way."""
        self.transfers = 0
        """Calls of `transfer` that are under way."""
        self.unsure_version = -1
        """A change of unknown outcome may still follow this version of the members."""

    @property
    def is_settled(self) -> bool:
        """True if the members stay as they are until somebody asks for a change."""
        members = self.members
        return members.goal is None and not (members.is_joint or self.changes) and members.version > self.unsure_version


class World(ABC):
    """A cluster. Its first group is never destroyed on a member."""

    client_tls: TlsFiles | None = None
    """For clients and their ports."""
    cancel_share = 0.25
    """The share of calls that are cancelled."""
    has_quorum_reads = True
    """Some reads are made with `quorum=True`."""
    longest_seconds = 60.0
    """The time within which a call must end that has no timeout of its own, or a longer one."""
    slack_seconds = 5.0
    """The time by which a call may end later than its timeout."""
    most_nodes = 6
    most_groups = 3

    def __init__(self, application: Application, first_group: str, founders: Collection[int]) -> None:
        self.application = application
        self.first_group = first_group
        self.groups = {first_group: GroupFacts(founders)}
        self.histories: dict[str, History] = {}
        self.staying: set[int] = set()
        """Nodes that no change may remove."""
        self.allows_changes = True
        """False: no members are changed, and no groups founded."""
        self.numbers = 0
        """The number of the last request."""

    @abstractmethod
    def sites(self) -> Sequence[Any]:
        """Return each `Site` that has started and not ended, in the order of the ids."""

    @abstractmethod
    def new_node(self) -> tuple[int, str]:
        """Return the id and the address of a new node, which starts soon and asks to join."""

    @abstractmethod
    def retire(self, id: int) -> None:
        """Switch off for ever a node that no group needs."""

    @abstractmethod
    def report(self, law: str, detail: str) -> None:
        """Take note that a law is broken."""

    def count(self, what: str, many: int = 1) -> None:  # noqa: B027
        """Count a coverage point."""

    def meet(self, kind: str, group: str) -> None:  # noqa: B027
        """Take note that something of `feature_pairs.KINDS` happens in a group."""

    def note(self, text: str) -> None:  # noqa: B027
        """Add an event to the trace."""

    def now(self) -> float:
        """Return the time, by one clock for all."""
        return asyncio.get_running_loop().time()

    async def run_client(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work` as a program elsewhere. It closes all that it opens."""
        return await work()

    def history(self, group: str) -> History:
        """Return the history of a group."""
        if group not in self.histories:
            self.histories[group] = History(self.report)
        return self.histories[group]

    def next_number(self) -> int:
        """Return a number that no other request has."""
        self.numbers += 1
        return self.numbers

    def needed(self) -> set[int]:
        """Return the nodes that some group needs."""
        return {id for facts in self.groups.values() for id in facts.needed}
