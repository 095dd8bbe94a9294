"""Keeps the import paths of earlier releases working, as aliases of the test kit's moved modules."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Final

from pyraft.moved import OldPathImporter

_MOVES: Final = {
    # (old parent, new parent): the modules that moved without being renamed. Paths are relative to `rafttest`.
    ("", "service."): "fixture_loop",
    ("", "trace."): "arithmetic interaction replay",
    ("cli.", ""): "progress_bar",
    ("cli.", "seeds."): "campaign dask processes",
    ("host_sim.", "virtual."): "fault_loop thresholds",
    ("loop_sim.", "virtual."): "time_limit",
    ("sim.", "seeds."): "pulse reduce seed",
    ("sim.", "sim.core."): """
        cluster context corpus draw lease_options load node_view observer options run schedule shrink simulation""",
    # `sim.checker` and its module `violation` are public, so they remain real files that type checkers can read.
    ("sim.checker.", "sim.core.checker."): """
        clients coverage coverage_points determinism history laws liveness messages oracle safety""",
}

_RENAMES: Final = {
    "host_sim.checker.laws": "host_sim.checker.invariants",
    "host_sim.checker.meetings": "host_sim.checker.feature_pairs",
    "host_sim.system": "virtual",
    "lease_search": "sim.leases",
    "mixed": "etcd.interop",
    "parts_sim": "sim.service",
    "reference": "etcd",
    "replica_sim": "sim.deployment",
    "service.faults": "sim.service.node_faults",
    "service.judged": "sim.service.checked_run",
    "service.replay": "service.history",
    "service.replicas": "sim.deployment.cluster",
    "view.from_host_seed": "host_sim.timeline",
    "view.from_seed": "sim.core.timeline",
    # A module that was renamed inside a moved package is listed under the package's new path, and resolves in two
    # steps. `from rafttest.mixed import laws` also looks it up under that path.
    "etcd.interop.laws": "etcd.interop.invariants",
    "sim.core.checker.laws": "sim.core.checker.invariants",
    "sim.deployment.copies": "sim.deployment.stale_volumes",
    "sim.deployment.directories": "sim.deployment.recovery",
    "sim.deployment.inspection": "sim.deployment.health_check",
    "sim.deployment.judge": "sim.deployment.checker",
    "sim.deployment.laws": "sim.deployment.invariants",
    "sim.deployment.load": "sim.deployment.workload",
    "sim.deployment.names": "sim.deployment.dns",
    "sim.deployment.site": "sim.deployment.operator",
    "sim.service.failing": "sim.service.failing_commands",
    "sim.service.lateness": "sim.service.deadlines",
    "sim.service.laws": "sim.service.invariants",
    "sim.service.reports": "sim.service.long_transactions",
    "sim.service.rivals": "sim.service.write_races",
    "sim.service.serial": "sim.service.serializability",
}

_NEW_PATHS: Final = {
    **{f"rafttest.{old}": f"rafttest.{new}" for old, new in _RENAMES.items()},
    **{
        f"rafttest.{old}{name}": f"rafttest.{new}{name}"
        for (old, new), names in _MOVES.items()
        for name in names.split()
    },
}


def _new_path(path: str) -> str | None:
    """Return the new path of a module that moved, alone or with its package, or None if `path` is not an old path."""
    for old in _NEW_PATHS if path.startswith("rafttest.") else ():
        if path == old or path.startswith(f"{old}."):
            new = _NEW_PATHS[old] + path.removeprefix(old)
            return new if find_spec(new) else None
    return None


_IMPORTER: Final = OldPathImporter(_new_path)


def keep_old_paths(package: str) -> None:
    """Make the old paths importable. Call this at the end of each public package from which modules have moved."""
    if _IMPORTER not in sys.meta_path:
        # The importer must come first, or Python would find a moved package's files itself and load them twice.
        sys.meta_path.insert(0, _IMPORTER)
    for old, new in _NEW_PATHS.items():
        if old.rpartition(".")[0] == package and new in sys.modules:
            import_module(old)  # Programs use a loaded module as an attribute of its package, without importing it.
    import_module("rafttest.sim.checker.violation")  # Programs also reach this public module by attribute access.
