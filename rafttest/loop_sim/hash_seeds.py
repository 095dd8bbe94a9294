"""Finds a state that depends on Python's hash seed, as the order of a set of strings does.

All nodes of a run share one hash seed, but real nodes do not. So a seed is run in two new processes with different hash
seeds, and their states are compared for as long as they have committed the same entries.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from rafttest.loop_sim.checker import History
from rafttest.loop_sim.options import FAULT_SHARES, LoopSeed
from rafttest.loop_sim.program import Program
from rafttest.loop_sim.run import history_of
from rafttest.loop_sim.states import first_difference, without_attributes
from rafttest.seeds.processes import HANG_SECONDS
from rafttest.seeds.violation import Violation

_CALL_SECONDS: Final = 8.0
_CHILD: Final = "import pickle, sys; sys.path[:] = pickle.load(sys.stdin.buffer); pickle.load(sys.stdin.buffer)()"
_NOT_TRIED: Final = "No second hash seed was tried, because "


def compare_hash_seeds(load: Callable[[], Program], one: LoopSeed) -> Violation | str | None:
    """Return a violation if the states depend on the hash seed, a sentence if that was not checked, or else None.

    Another process calls `load`, so it must be picklable. Faults are left out, since they only add cost here.
    """
    calm = replace(one, without=tuple(FAULT_SHARES), fault_seconds=min(one.fault_seconds, _CALL_SECONDS))
    run = partial(_run_in_new_process, load, calm)
    hash_seeds = [1 + (2 * one.seed + offset) % (2**32 - 1) for offset in (0, 1)]
    with ThreadPoolExecutor() as pool:
        first, second = pool.map(run, hash_seeds)
    if first is None or second is None or not (first.entries and second.entries):
        return f"{_NOT_TRIED}a new process could not run the program in {HANG_SECONDS:g} s, or pickle its state."
    if (difference := _find_difference(first, second)) is None:
        return None
    if (again := run(hash_seeds[0])) is None or _find_difference(first, again) is not None:
        return f"{_NOT_TRIED}the state differs between processes also with one hash seed."
    index, (path, here, there) = difference
    return Violation(
        "equal-states",
        f"At index {index}, {path} is {here} with PYTHONHASHSEED={hash_seeds[0]}, but {there} with {hash_seeds[1]}. "
        "Real nodes have different hash seeds, so the state must not depend on hash() or on the order of a set.",
    )


def _find_difference(one: History, other: History) -> tuple[int, tuple[str, str, str]] | None:
    index = 1
    while index in one.entries and one.entries[index] == other.entries.get(index):
        if index in one.states and index in other.states:
            here, there = without_attributes(one.states[index]), without_attributes(other.states[index])
            if here != there:
                return index, first_difference(here, there)
        index += 1
    return None


def _run_in_new_process(load: Callable[[], Program], one: LoopSeed, hash_seed: int) -> History | None:
    with TemporaryDirectory() as directory:
        path = Path(directory, "history")
        request = pickle.dumps(sys.path) + pickle.dumps(partial(_write_history, load, one, path))
        environment = {**os.environ, "PYTHONHASHSEED": str(hash_seed)}
        try:
            line = [sys.executable, "-c", _CHILD]
            subprocess.run(line, input=request, env=environment, capture_output=True, timeout=HANG_SECONDS, check=True)
            history: History = pickle.loads(path.read_bytes())  # noqa: S301
        except Exception:  # Unpickling the user's values can raise anything.
            return None
        return history


def _write_history(load: Callable[[], Program], one: LoopSeed, path: Path) -> None:
    path.write_bytes(pickle.dumps(history_of(one, load())))
