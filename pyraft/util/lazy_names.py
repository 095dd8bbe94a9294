"""For a package that imports some of its names at their first use, in its `__getattr__`."""

from __future__ import annotations

import importlib
from collections.abc import Collection, Mapping


def import_name(package: str, name: str, modules: Mapping[str, Collection[str]]) -> object:
    """Return `name` from the one of `modules`, below `pyraft`, that lists it. Raises AttributeError if none does."""
    for module, names in modules.items():
        if name in names:
            return getattr(importlib.import_module(f"pyraft.{module}"), name)
    raise AttributeError(f"module {package!r} has no attribute {name!r}")
