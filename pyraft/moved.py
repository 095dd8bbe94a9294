"""Modules that a release had at another import path. Each old path is a second name of the same module.

Programs import these paths, and pickles name them.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

_MOVES: Final = {
    # (from, to): the modules, with all paths below `pyraft`. A package comes before its modules.
    ("", "core"): """
        anomalies arguments async_writes bootstrap confchange config core_state deprecated describe driven_node duties
        errors guard lease log log_reader log_write logger memory_storage node_like quorum quota rawnode read_queue
        ready ready_builder ready_loop state_trace status storage trace_logger tracker types unstable validation""",
    ("confchange", "core.confchange"): "changer restore",
    ("tracker", "core.tracker"): "configuration inflights progress tracker",
    ("core", "core.rules"): """
        acks durability election membership proposals raft reads replication roles snapshot start step transfer
        transitions""",
    ("", "util"): "secret_files signatures",
    ("admin", "util"): "secret_files",
    ("host", "host.base"): "figures requests sessions system turns workers",
    ("host", "host.net"): "nodes",
    ("host", "host.replica"): "core_config core_log driver group_log leadership network steps",
    ("host", "host.replica.leading"): "lease_clock",
    ("host", "host.replica.machine"): "digests state",
    ("host", "host.replica.requests"): "outbox reads",
    ("host", "host.runtime"): "complaints founding lost_leaders peers repair rest routing",
    ("host.log", "host.runtime"): "opening",
    ("host.replica", "host.base"): "announcements apply_queue flag lifecycle scope turns",
    ("host.replica", "host.replica.leading"): "election_clock lease_clock promises signs_of_life",
    ("host.replica", "host.replica.machine"): "access digests machine_owner owned_state pace state",
    ("host.replica", "host.replica.requests"): "outbox reads retries",
    ("host.replica.snapshots", "host.replica.machine"): "capture",
    ("host.snapshots", "host.replica.machine"): "capture",
    ("host.snapshots", "host.replica.snapshots"): "begun loading making",
}


def _path(package: str, name: str) -> str:
    return f"pyraft.{package}.{name}" if package else f"pyraft.{name}"


NEW_PATHS: Final = {
    **{_path(old, name): _path(new, name) for (old, new), names in _MOVES.items() for name in names.split()},
    "pyraft.host.moved": "pyraft.moved",
    "pyraft.serve_command": "pyraft.__main__",
}
"""Today's path of each module, by its old one."""


class _OldPathImporter:
    """Python asks it last, for a module that it has found no file for."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in NEW_PATHS else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        # An import returns what is in sys.modules afterwards, so the empty module is dropped.
        sys.modules[module.__name__] = import_module(NEW_PATHS[module.__name__])


_IMPORTER: Final = _OldPathImporter()


def keep_old_paths() -> None:
    """Make the old paths importable. Call it at the end of each package that has lost modules."""
    if _IMPORTER not in sys.meta_path:
        sys.meta_path.append(_IMPORTER)
    for old, new in NEW_PATHS.items():
        parent, _, name = old.rpartition(".")
        # Programs use a loaded module as an attribute, without importing it. Below a package that has moved, Python
        # would also find the file itself, and load it a second time.
        if new in sys.modules and parent in sys.modules:
            sys.modules[old] = sys.modules[new]
            setattr(sys.modules[parent], name, sys.modules[new])
