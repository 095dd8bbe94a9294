"""Modules that a release had at another import path. Each old path is a second name of the same module."""

from __future__ import annotations

import importlib
import sys
from typing import Final

_MOVED: Final = {
    # (from, to): the modules
    ("", "base"): "figures requests sessions system turns workers",
    ("", "net"): "nodes",
    ("", "replica"): "core_config core_log driver group_log leadership network steps",
    ("", "replica.leading"): "lease_clock",
    ("", "replica.machine"): "digests state",
    ("", "replica.requests"): "outbox reads",
    ("", "runtime"): "complaints founding lost_leaders peers repair rest routing",
    ("log", "runtime"): "opening",
    ("snapshots", "replica.machine"): "capture",
    ("snapshots", "replica.snapshots"): "begun loading making",
}


def keep_old_paths() -> None:
    """Make `import pyraft.host.driver` and the like work. The modules are loaded with the package in any case."""
    for (old, new), names in _MOVED.items():
        parent = importlib.import_module(f"pyraft.host.{old}".rstrip("."))
        for name in names.split():
            module = importlib.import_module(f"pyraft.host.{new}.{name}")
            sys.modules[f"{parent.__name__}.{name}"] = module
            setattr(parent, name, module)
