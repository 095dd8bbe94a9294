"""Liveness: L1 to L11, the progress that a cluster without faults must make. Each check uses only what is visible from
outside.

A `View` is the state of the whole cluster at one moment. A check returns a text that says what is missing, or an empty
text. `within` gives a check a number of ticks. `Watch` checks what must hold from now on. Nothing here changes a node,
so a test can invent views.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from pyraft import Role
from raftpb.message import ConfState
from rafttest.seeds.violation import Violation
from rafttest.sim.core.checker import oracle

Question = Callable[["View"], str]
"""Check of a view: the text says what is missing, and is empty if nothing is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Seen:
    """State of a node that runs."""

    id: int
    role: Role
    term: int
    leader: int
    commit: int
    applied: int
    """Index of the last entry that the application has applied."""
    last: int
    last_term: int
    state: bytes
    """Hash of all that the application has applied."""
    conf: ConfState
    changes: int = 0
    """Number of membership changes in its log that are not applied."""
    transferee: int = 0
    unwritten: int = 0
    """Number of entries that the core has beyond those on the disk."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowerView:
    """State of a member, as the leader sees it."""

    id: int
    is_replicating: bool
    is_paused: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """State of the cluster at one moment."""

    conf: ConfState
    """Last committed configuration."""
    nodes: tuple[Seen, ...]
    """All nodes that run, members or not, ascending."""
    conf_index: int = 0
    """Index of the change that led to `conf`."""
    highest: int = 0
    """Highest index that any node knows to be committed."""
    state: bytes = b""
    """Hash of the application's state at `highest`."""
    followers: tuple[FollowerView, ...] = ()
    """Members as the leader sees them; empty unless asked for."""
    acknowledged: int = 0
    """Number of acknowledged writes."""
    reads_waiting: int = 0
    sent: int = 0
    """Number of messages that members have sent so far."""
    snapshots_sent: int = 0
    cut: frozenset[tuple[int, int]] = frozenset()
    """Links that are cut, as (sender, receiver)."""

    def core(self) -> list[Seen]:
        """Members that run."""
        members = oracle.members_of(self.conf)
        return [node for node in self.nodes if node.id in members]

    def leader(self) -> Seen | None:
        """Leader of the highest term; None if nobody leads."""
        leaders = [node for node in self.core() if node.role is Role.StateLeader]
        return max(leaders, key=lambda node: node.term) if leaders else None

    def __str__(self) -> str:
        return f"configuration {self.conf}; " + "; ".join(
            f"{node.id} {node.role} term {node.term} leader {node.leader} applied {node.applied} commit {node.commit} "
            f"last {node.last}"
            for node in self.nodes
        )


def within(law: str, ticks: int, views: Iterable[View], missing: Question) -> View:
    """Find the first of `views`, one a tick, in which nothing is missing. Raises Violation if it is not among the first
    `ticks`.
    """
    what, view = "nothing was seen", None
    for tick, view in enumerate(views):
        what = missing(view)
        if not what:
            return view
        if tick >= ticks:
            break
    raise Violation(law, f"not within {ticks} ticks: {what}; {view}")


def no_leader(view: View) -> str:
    """Check L1: one leader, whom all members know, in one term."""
    leader = view.leader()
    if leader is None:
        return "no leader"
    strays = [node.id for node in view.core() if node.leader != leader.id or node.term != leader.term]
    return f"{strays} do not follow {leader.id}" if strays else ""


def not_written(view: View, enough: int) -> str:
    """Check L2: `enough` writes are acknowledged, and applied everywhere."""
    if view.acknowledged < enough:
        return f"{enough - view.acknowledged} writes are not acknowledged"
    return disagreement(view)


def unsettled(view: View) -> str:
    """Check L3: all members are in one simple configuration, and have applied every membership change."""
    if view.conf.voters_outgoing:
        return "the configuration is joint"
    waiting = [node.id for node in view.core() if node.changes or node.conf != view.conf]
    return f"{waiting} have not applied all membership changes" if waiting else ""


def joint_by_itself(view: View) -> str:
    """Check L3 of an idle cluster: it has left a joint configuration that is left automatically."""
    return "the configuration is joint" if view.conf.auto_leave else ""


def disagreement(view: View) -> str:
    """Check L4: all members have applied everything, and have the same state."""
    behind = [node.id for node in view.core() if node.applied != view.highest or node.state != view.state]
    return f"{behind} have not applied what the others have up to {view.highest}" if behind else ""


def unfinished(view: View) -> str:
    """Check L4, and that no log holds more than what is applied, as after an election just now or a slow write."""
    longer = [node.id for node in view.core() if node.last + node.unwritten != view.highest]
    return disagreement(view) or (f"the logs of {longer} do not end at {view.highest}" if longer else "")


def stuck_flow(view: View) -> str:
    """Check L5: the leader replicates to every member that runs, with no probe, pause or snapshot."""
    leader = view.leader()
    if leader is None:
        return "no leader"
    running = {node.id for node in view.core()} - {leader.id}
    slow = [one.id for one in view.followers if one.id in running and (one.is_paused or not one.is_replicating)]
    absent = sorted(running - {one.id for one in view.followers})
    return f"nothing flows to {slow or absent}" if slow or absent else ""


def waiting_reads(view: View) -> str:
    """Check L6: no read waits."""
    return f"{view.reads_waiting} reads wait" if view.reads_waiting else ""


def running_transfer(view: View) -> str:
    """Check L7: no transfer is under way."""
    handing = [node.id for node in view.core() if node.transferee]
    return f"{handing} are handing over" if handing else ""


def no_reaching_leader(view: View) -> str:
    """Check L10: a leader hears from a quorum, and the quorum hears from it."""
    leader = view.leader()
    if leader is None:
        return "no leader"
    reached = [node.id for node in view.core() if _meet(view, leader.id, node.id)]
    return "" if oracle.is_quorum(view.conf, reached) else f"leader {leader.id} reaches only {reached}"


def _meet(view: View, one: int, other: int) -> bool:
    return (one, other) not in view.cut and (other, one) not in view.cut


class Watch:
    """Check that a cluster keeps its leader: L8, L10.

    `changes`: how often another node may lead. A leader that is no voter any more may go at any time.
    """

    def __init__(self, law: str, first: View, changes: int = 0) -> None:
        self.law = law
        self.changes = changes
        self.leader = first.leader()

    def see(self, view: View) -> None:
        """Check the next tick. Raises Violation."""
        leader, before = view.leader(), self.leader
        if before is None or not oracle.is_voter(view.conf, before.id):
            self.leader = leader
        elif leader is None:
            if self.changes == 0:
                raise Violation(self.law, f"the leader is gone, it was {before}; {view}")
        elif (leader.id, leader.term) != (before.id, before.term):
            self.changes -= 1
            if self.changes < 0:
                raise Violation(self.law, f"the leader changed again, it was {before}; {view}")
            self.leader = leader


_IDLE_MESSAGES: Final = 2
"""Messages for each tick and follower: a heartbeat and its answer. One more a tick is allowed for all together."""


def check_idle(before: View, after: View, ticks: int) -> None:
    """Check L9: the cluster did nothing between the two views, since nothing was asked for. Elections are for L8.
    Raises Violation.
    """
    first, last = before.leader(), after.leader()
    if first is None or last is None or (first.id, first.term) != (last.id, last.term):
        return
    lasts = {node.id: node.last for node in before.core()}
    for node in after.core():
        if node.last != lasts.get(node.id, node.last):
            raise Violation("L9", f"the log of idle node {node.id} grew from {lasts[node.id]} to {node.last}")
    if after.snapshots_sent != before.snapshots_sent:
        raise Violation(
            "L9", f"{after.snapshots_sent - before.snapshots_sent} snapshots were sent, but nothing was new"
        )
    followers = len(oracle.members_of(before.conf)) - 1
    sent, most = after.sent - before.sent, (_IDLE_MESSAGES * followers + 1) * (ticks + 1)
    if sent > most:
        raise Violation("L9", f"{sent} messages were sent in {ticks} idle ticks, {most} are enough")


def recovery_is_impossible(view: View) -> str:
    """Find the reason why no running node can ever be elected; empty if one can. Only the loss of nodes is a reason.

    No leader is owed without a quorum of the committed configuration. With one, take its running voter with the most
    complete log: it has every committed entry, and all the others vote for it. It may not know that the last change is
    committed, and then depends on a quorum of the configuration before. Any running node that asks it for a vote, or is
    asked by it, tells it. So no leader is owed either if that quorum is lost, and the commit is known to none of these.
    """
    running = [node.id for node in view.nodes]
    if electable(view):
        return ""
    if not oracle.is_quorum(view.conf, running):
        return f"{running} run, which is no quorum of {view.conf}"
    voters = [node for node in view.nodes if oracle.is_voter(view.conf, node.id)]
    best = max(voters, key=lambda node: (node.last_term, node.last))
    asked = [node for node in view.nodes if oracle.is_voter(best.conf, best.id) and oracle.is_voter(best.conf, node.id)]
    if oracle.is_quorum(best.conf, running) or any(node.commit >= view.conf_index for node in (*voters, *asked)):
        return ""
    return f"{running} run, which is no quorum of {best.conf}, and no voter knows that {view.conf_index} is committed"


def electable(view: View) -> list[int]:
    """Nodes that can get the votes of a quorum of those that run, by their own configurations and all logs."""
    found = []
    for node in view.nodes:
        own = (node.last_term, node.last)
        willing = [other.id for other in view.nodes if (other.last_term, other.last) <= own]
        if oracle.is_voter(node.conf, node.id) and oracle.is_quorum(node.conf, willing):
            found.append(node.id)
    return found


def prove_end(view: View, expected: Violation, everybody_runs: bool) -> str:
    """Judge a cluster that did not recover, as `expected` says (L11); the reason why it could not.

    Raises Violation if it could: `expected` where all nodes run, else L11.
    """
    proof = recovery_is_impossible(view)
    if proof:
        return proof
    if everybody_runs:
        raise expected
    raise Violation("L11", f"some are down for good and the others did not recover, though they could: {expected}")
