"""What a run could not check, whether random faults or a script have driven it."""

from __future__ import annotations

from typing import Final

from rafttest.loop_sim.cluster import Cluster
from rafttest.loop_sim.own_invariant import CHECKS
from rafttest.loop_sim.program import defines
from rafttest.loop_sim.report import UNSUPPORTED, WITHOUT_SYNCS
from rafttest.loop_sim.simulation import Simulation

NO_STATES: Final = "The nodes' states were not compared, because Program.state gave none."
NO_ASSERTS: Final = "Python runs with -O, so it skips each `assert` that pytest has not rewritten."
_CHECK_CRASHES: Final = "Test the log with rafttest.storage.check_crashes."


def note_common_gaps(sim: Simulation, cluster: Cluster) -> None:
    """Note the gaps at the end of a run. End it as `unsupported` if its power losses could not reach an own log."""
    report, nodes = sim.report, cluster.processes.values()
    if defines(sim.program, "check") and not report.counts[CHECKS]:
        report.note_unchecked("Program.check was never called, because no serving node has applied an entry.")
    if defines(sim.program, "check") and not __debug__:
        report.note_unchecked(NO_ASSERTS)
    if not any(node.core.applied and not node.disk.has_sqlite_log for node in nodes):
        return
    is_back_after_power_loss = any(
        node.process.loses_power and node.process is not cluster.machines[node.id].process for node in nodes
    )
    if not (sim.options.allows("unsynced") and is_back_after_power_loss):
        report.note_unchecked(f"Syncs were not checked. {_CHECK_CRASHES}")
    elif reason := _find_blind_spot(cluster):
        cause = f"Syncs cannot be checked, because the program's log may survive a power loss whole: {reason}."
        report.fail(UNSUPPORTED, f"{cause} {_CHECK_CRASHES} {WITHOUT_SYNCS}")


def _find_blind_spot(cluster: Cluster) -> str:
    """Return why a power loss may not have taken back the program's own log, or an empty string."""
    for node in cluster.running.values():
        node.disk.find_opaque_directories()
    syncs = [disk.syncs for disk in cluster.disks.values()]
    if reasons := [one.blind_spot for one in syncs if one.blind_spot]:
        return reasons[0]
    return "" if any(one.has_seen_sync for one in syncs) else "no running node has synced a file in place.directory"
