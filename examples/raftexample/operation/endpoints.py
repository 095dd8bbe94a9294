"""Operation: a node's health, metrics and dashboard endpoints under `/-/`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property, partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final

from pyraft.admin import Dashboard, Health, Overview
from pyraft.host import Group, Host

from ..api.http_api import Handler
from ..security.credentials import Credentials
from ..store import Store
from .overview import describe_store
from .sources import Sources
from .traffic import Traffic

if TYPE_CHECKING:
    from pyraft.admin import Metrics

if find_spec("prometheus_client") is None:  # It is imported later, but a node without it must not start.
    raise ModuleNotFoundError("No module named 'prometheus_client'", name="prometheus_client")

MAX_AGE_SECONDS: Final = 5.0
"""A node reports not ready if its state may be staler than this."""
_METRICS_SECONDS: Final = 5.0
"""The metrics are loaded by then even without a scrape, because an upgrade may replace their code on the disk."""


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
        self.handlers: Mapping[str, Mapping[str, Handler]] = {
            "health": {"GET": self.health.alive},
            "ready": {"GET": self.health.ready},
            "metrics": {"GET": lambda asked: self.metrics.serve(asked.request)},
            "overview": {"GET": lambda asked: overview.serve(asked.request, group, of_all=asked.flag("all", False))},
            "dashboard": {"GET": Dashboard().serve},
        }
        self._loading = asyncio.get_running_loop().call_later(_METRICS_SECONDS, self._load_metrics)

    @cached_property
    def metrics(self) -> Metrics:
        """The node's metrics. Prometheus's client is slow to import, so the start does not wait for it."""
        from .metrics import node_metrics

        return node_metrics(self.sources)

    def _load_metrics(self) -> None:
        with suppress(ImportError):  # An error here would stop the node. A scrape raises it again, and logs it.
            _ = self.metrics

    async def close(self) -> None:
        """Cancel the overview's pending requests to other nodes, and close its connections."""
        self._loading.cancel()
        await self._overview.close()
