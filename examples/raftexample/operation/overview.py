"""Overview: `/-/overview`, what the dashboard shows. To that of `pyraft.admin` it adds the store and its traffic."""

from __future__ import annotations

from collections.abc import Mapping

from pyraft.admin import Overview

from ..store import Store
from .traffic import Traffic

__all__ = ["Overview", "describe_store"]


def describe_store(store: Store, traffic: Traffic) -> Mapping[str, object]:
    """Return the fields that the page shows for a store."""
    return {"keys": len(store), "bytes": store.size, "limit_bytes": store.max_bytes, "traffic": traffic.summary()}
