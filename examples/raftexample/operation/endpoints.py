"""Operation: a node's health, metrics and dashboard endpoints under `/-/`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from pyraft.admin import Dashboard, Health, Overview
from pyraft.host import Group, Host

from ..api.http_api import Handler
from ..security.credentials import Credentials
from ..store import Store
from .metrics import node_metrics
from .overview import describe_store
from .sources import Sources
from .traffic import Traffic

MAX_AGE_SECONDS: Final = 5.0
"""A node reports not ready if its state may be staler than this."""


class Operation:
    """Health, metrics and dashboard of one node."""

    def __init__(
        self,
        credentials: Credentials,
        host: Host,
        group: Group,
        store: Store,
        traffic: Traffic,
        problem: Callable[[], str],
    ) -> None:
        """`problem` returns why the API serves no keys, or an empty string."""
        self.health = Health(host, group, max_age=MAX_AGE_SECONDS, problem=problem)
        self._overview = overview = Overview(host, credentials.others, partial(describe_store, store, traffic))
        self.sources = Sources(host, group, store, traffic, credentials.ends)
        self.metrics = metrics = node_metrics(self.sources)
        self.handlers: Mapping[str, Mapping[str, Handler]] = {
            "health": {"GET": self.health.alive},
            "ready": {"GET": self.health.ready},
            "metrics": {"GET": lambda asked: metrics.serve(asked.request)},
            "overview": {"GET": lambda asked: overview.serve(asked.request, group, of_all=asked.flag("all", False))},
            "dashboard": {"GET": Dashboard().serve},
        }

    async def close(self) -> None:
        """Cancel the overview's pending requests to other nodes, and close its connections."""
        await self._overview.close()
