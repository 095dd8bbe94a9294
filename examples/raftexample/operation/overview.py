"""`/-/overview`, the dashboard's data: adds store and traffic fields to the overview of `pyraft.admin`."""

from __future__ import annotations

from collections.abc import Mapping

from pyraft.admin import Overview

from ..store import Store
from .traffic import Traffic

__all__ = ["Overview", "describe_store"]


def describe_store(store: Store, traffic: Traffic) -> Mapping[str, object]:
    """Return the store's fields for the dashboard."""
    counts = {"keys": len(store), "leases": len(store.leases.by_id), "revision": store.revision}
    return {**counts, "bytes": store.size, "limit_bytes": store.max_bytes, "traffic": traffic.summary()}
