"""The phases of a run: faults, recovery, a lagging follower, a new member, a cluster-wide power loss, final checks.

The new member has to be sent a snapshot, and after the power loss every node restarts from its own snapshot. So each
run tests both ways of restoring a state, whichever faults its seed chooses. The exceptions: `without` can leave these
phases out, and no member is added if the Program has no `add_member`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from pyraft.io import SqliteStorage
from rafttest.loop_sim.clients import TIMEOUT_SECONDS, Clients
from rafttest.loop_sim.cluster import Cluster
from rafttest.loop_sim.faults import Faults
from rafttest.loop_sim.program import defines
from rafttest.loop_sim.simulation import Simulation
from rafttest.view.timeline import WORLD, Kind

_CLIENTS: Final = 4
_RECOVERY_SECONDS: Final = 40.0
"""The recovery timeout: enough to detect a dead connection, reconnect, elect a leader and send a snapshot."""
_ANSWER_SECONDS: Final = 2.0
_CALLS_IN_A_ROW: Final = 3
"""To count as recovered, each member must answer or refuse this many calls in a row, each within `_ANSWER_SECONDS`."""

Problem = tuple[int, str]
"""The ID of a node that has not recovered yet, and a description of its problem."""


class Scenario:
    """Runs the phases of one simulation, and then finishes the report."""

    def __init__(self, sim: Simulation, cluster: Cluster) -> None:
        self._sim = sim
        self._cluster = cluster
        self._clients = Clients(sim, cluster)
        self._faults = Faults(sim, cluster, self._clients)

    async def play(self) -> None:
        """Run all phases. After a violation, the event loop never resumes this."""
        sim, cluster, faults = self._sim, self._cluster, self._sim.options.faults
        for _ in range(sim.options.size):
            cluster.add_machine()
        for _ in range(_CLIENTS):
            sim.start_task(self._clients.keep_calling())
        self._faults.begin(faults)
        await asyncio.sleep(sim.options.seconds)
        await self._faults.end()
        sim.has_faults = False
        sim.report.note(Kind.NOTE, WORLD, "the faults are over")
        await self._recover()

        if "last-lag" in faults:  # During other faults, there is often no quorum to leave a follower behind.
            for _ in range(2):
                await self._faults.lose_appends()
        if "last-member" in faults and defines(sim.program, "add_member"):
            id = cluster.add_machine()
            await self._wait_for(lambda: self._try_to_add(id))
            await self._recover()
        if "last-blackout" in faults:
            sim.report.note(Kind.FAULT, WORLD, "the power of all nodes fails")
            for id in sorted(cluster.running):
                cluster.machines[id].kill(loses_power=True)
            await self._recover()

        self._clients.check_history()
        self._note_gaps()
        sim.report.end()

    # -- progress

    async def _recover(self) -> None:
        await self._wait_for(self._try_calls)
        index = self._sim.checker.index
        await self._wait_for(lambda: self._find_laggard(index))

    async def _wait_for(self, attempt: Callable[[], Awaitable[Problem | None]]) -> None:
        """Repeat `attempt` until it finds no problem. Report a violation if that takes too long."""
        sim = self._sim
        deadline = sim.loop.now + _RECOVERY_SECONDS
        while (problem := await attempt()) is not None:
            if sim.loop.now > deadline:
                self._clients.check_history()  # A wrong answer happened earlier, so report it first.
                id, sentence = problem
                sim.report.fail(
                    "progress", f"After {_RECOVERY_SECONDS:.0f} s without faults, {sentence}{self._warnings(id)}", id
                )
            await asyncio.sleep(0.2)

    def _warnings(self, id: int) -> str:
        nodes = dict.fromkeys((self._cluster.running.get(id), self._cluster.leader()))
        return "".join(f" Node {one.id} last logged: {one.last_warning}." for one in nodes if one and one.last_warning)

    def _find_absent(self) -> Problem | None:
        for id in self._cluster.members():
            node = self._cluster.running.get(id)
            if node is None or node.is_stopping:
                return id, f"node {id} keeps exiting. Program.start must run it until it is stopped."
            if node.raw is None:
                return id, f"node {id} has not created a RawNode."
            if not node.is_serving:
                return id, f"the context manager of node {id} has not yielded."
        if self._cluster.leader() is None:
            return WORLD, (
                "there is no leader. Are the nodes bootstrapped and ticked, and are their messages sent? A clock "
                "function that was stored in an object before the run still shows the real time."
            )
        return None

    async def _try_calls(self) -> Problem | None:
        if (problem := self._find_absent()) is not None:
            return problem
        answers, refusal = 0, ""
        for node in self._cluster.serving() * _CALLS_IN_A_ROW:
            begin = self._sim.loop.now
            outcome = await self._clients.call(node, TIMEOUT_SECONDS)
            if self._sim.loop.now > begin + _ANSWER_SECONDS or not (outcome.is_answered or outcome.is_refused):
                problem_text = "its answer came late" if outcome.is_answered else outcome.problem
                return node.id, (
                    f"calls at node {node.id} still fail ({problem_text}). It has applied {node.applied} of "
                    f"{self._sim.checker.index} entries. If it refuses calls on purpose, define Program.has_no_effect."
                )
            answers, refusal = answers + outcome.is_answered, outcome.problem
        return None if answers else (WORLD, f"every call is refused ({refusal}).")

    async def _find_laggard(self, index: int) -> Problem | None:
        for node in self._cluster.serving():
            if node.applied < index:
                return node.id, f"node {node.id} has applied only {node.applied} of {index} entries."
        return None

    async def _try_to_add(self, id: int) -> Problem | None:
        outcome = await self._faults.add_member(id)
        await asyncio.sleep(0.5)
        if id in self._cluster.members():
            return None
        if outcome.is_answered:
            return id, f"add_member returns, but node {id} is not a member. Does the loop call apply_conf_change?"
        return id, f"node {id} cannot be added ({outcome.problem})."

    # -- what was not checked

    def _note_gaps(self) -> None:
        program, report = self._sim.program, self._sim.report
        nodes = self._cluster.processes.values()
        has_transport = any(node.has_transport for node in nodes)
        gaps = {
            "The nodes' states were not compared, because Program.state gave none.": not report.counts[
                "states compared"
            ],
            "No member was added, because the Program has no add_member.": not defines(program, "add_member"),
            "No member was removed, because the Program has no remove_member.": not defines(program, "remove_member"),
            "No node has restarted from a snapshot. The simulator forces snapshots only through "
            "SqliteStorage.needs_snapshot.": not report.counts["starts from a snapshot"],
            "No node was sent a snapshot.": has_transport and not report.counts["snapshots received"],
            "Messages were neither checked nor drawn, because the program has its own transport.": not has_transport,
            "Syncs were not checked, because the program's own files survive a power loss whole. Test its storage "
            "with rafttest.storage.check_crashes.": any(
                node.raw is not None and not isinstance(node.raw.storage, SqliteStorage) for node in nodes
            ),
        }
        for sentence, is_gap in gaps.items():
            if is_gap:
                report.note_unchecked(sentence)
