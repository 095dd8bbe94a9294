"""Replays a run's requests on a user's state machine in two other processes, and reports what it cannot check.

Simulated nodes share one hash seed and one clock, and in many runs no node installs a snapshot. The replay closes both
gaps in coverage.
"""

from __future__ import annotations

import logging
from typing import Final

from pyraft.host import HasDigest, Request
from rafttest.determinism import DeterminismError, NotImportableError, check_replay
from rafttest.host_sim.simulation import Simulation

logger = logging.getLogger("rafttest.host_sim.run")

_WARNED: Final[set[type]] = set()
"""Application classes that were already warned about because the worker processes cannot import them."""


def replay_elsewhere(sim: Simulation) -> None:
    """Replay the run's requests in two other processes, and report a violation of H1 if they disagree.

    One of the processes also restores snapshots between requests, if the state machine has in-memory snapshots.
    """
    cls, machine = type(sim.application), sim.last_machine
    name = type(machine).__name__
    if not isinstance(machine, HasDigest):
        sim.note_unchecked(f"{name} has no digest(), so only its replies to writes were compared, and not its states.")
    snapshots = hasattr(machine, "capture") and hasattr(machine, "install") and not hasattr(machine, "install_files")
    if not snapshots:
        sim.note_unchecked(f"{name} has install_files(), or lacks capture() or install(): no snapshot was replayed.")
    is_replayed = False
    for group, history in sim.histories.items():
        commands = [call.data for call in history.calls() if not call.is_query]
        requests = [Request(index, 1, data) for index, data in enumerate(commands, 1)]
        if not requests:
            continue
        is_replayed = True
        try:
            check_replay(sim.application.make_machine, cls, requests, snapshots=snapshots)
        except DeterminismError as error:
            sim.report("H1", f"group {group}: {error}")
            return
        except NotImportableError as error:
            sim.note_unchecked(f"Determinism and snapshots were not checked, because {error}.")
            if cls not in _WARNED:
                _WARNED.add(cls)
                logger.warning("%s", error)
    if not is_replayed:
        sim.note_unchecked("The clients made no writes, so none were replayed.")
