"""Closes the real databases of a user's durable state machines. A run makes too many of them to keep all open."""

from __future__ import annotations

from pyraft.host.replica.machine.kinds import is_durable
from rafttest.determinism import snapshots
from rafttest.virtual.process import Process


class DurableMachines:
    """The durable state machines that are open, by process and group."""

    def __init__(self) -> None:
        self._open: dict[tuple[Process, str], object] = {}

    def add(self, process: Process, group: str, machine: object) -> None:
        """Note a group's new state machine. Close its previous one, and those of other processes that have died.

        One that also has `install` is never closed, because programs for 0.16 read such state machines after the run.
        """
        for owner, name in list(self._open):
            is_unused = name == group if owner is process else not owner.is_alive
            if is_unused:
                snapshots.close(self._open.pop((owner, name)))
        if is_durable(machine) and not hasattr(machine, "install"):
            self._open[process, group] = machine

    def close(self) -> None:
        """Close all that are still open."""
        while self._open:
            snapshots.close(self._open.popitem()[1])
