"""StateWatcher: copies the program's state in one process, so that the checker can compare it with the others."""

from __future__ import annotations

from typing import Any

from rafttest.loop_sim.core_watcher import CoreWatcher
from rafttest.loop_sim.program import Place
from rafttest.loop_sim.simulation import Simulation
from rafttest.loop_sim.states import freeze, without_attributes


class StateWatcher:
    """Watches the state of a serving program. `empty_states`, shared by all nodes, holds the initial state."""

    def __init__(self, sim: Simulation, place: Place, core: CoreWatcher, empty_states: list[Any]) -> None:
        self.mutables_by_id: dict[int, object] = {}
        """The mutable collections in the state when it was last copied, by their `id`."""
        self._sim = sim
        self._place = place
        self._core = core
        self._empty_states = empty_states
        self._compared_index = 0

    def compare_if_newer(self, handle: Any, *, has_core_advanced: bool) -> bool:
        """Check the state if it has reached a new index, and return True if it has.

        The index is that of `Program.applied`, or else that of the `RawNode`.
        """
        index = self._sim.program.applied(handle)
        if index is None and has_core_advanced:
            self._compare(self._core.applied, self._copy(handle))
        elif index is not None and index > max(self._compared_index, self._core.applied_at_start):
            self._compare(index, self._copy(handle))
        else:
            return False
        return True

    def compare_restored(self, handle: Any) -> None:
        """Check the restored state when the Ready loop starts, because later entries could mask a faulty snapshot.

        A state that is still empty is not checked, because the program may restore it later. Nothing is checked here if
        `Program.applied` returns an index.
        """
        if self._sim.program.applied(handle) is not None:
            return
        state = self._copy(handle)
        if self._place.is_first_start and not self._empty_states:
            self._empty_states.append(without_attributes(state))
        elif self._core.applied and self._empty_states and without_attributes(state) not in self._empty_states:
            self._compare(self._core.applied, state)

    def _compare(self, index: int, state: Any) -> None:
        self._compared_index = index
        if state is not None:
            self._sim.checker.check_state(self._place.id, index, state, self._core.origin)

    def _copy(self, handle: Any) -> Any:
        def note_skipped(kind: type) -> None:
            self._sim.report.note_unchecked(f"The state has an object of type {kind.__name__}, which was not compared.")

        self.mutables_by_id.clear()
        return freeze(self._sim.program.state(handle), note_skipped, self.mutables_by_id)
