"""Operation: all that watches one node, and the paths below `/-/` where it is asked."""

from __future__ import annotations

from collections.abc import Mapping

from pyraft.host import Group, Host

from ..api.http_api import Handler
from ..security.credentials import Credentials
from ..store import Store
from .dashboard import Dashboard
from .events import Events
from .health import Health
from .metrics import Metrics, Sources
from .overview import Overview
from .traffic import Traffic


class Operation:
    """Health, metrics and dashboard of one node."""

    def __init__(
        self, credentials: Credentials, host: Host, group: Group, store: Store, traffic: Traffic, events: Events
    ) -> None:
        self.health = Health(group)
        self._overview = Overview(host, group, store, traffic, credentials.others)
        self.sources = Sources(host, group, store, traffic, events, credentials.ends)
        self.metrics = Metrics(self.sources)
        self.handlers: Mapping[str, Mapping[str, Handler]] = {
            "health": {"GET": self.health.alive},
            "ready": {"GET": self.health.ready},
            "metrics": {"GET": self.metrics.serve},
            "overview": {"GET": self._overview.serve},
            "dashboard": {"GET": Dashboard().serve},
        }

    async def close(self) -> None:
        """Stop asking other nodes."""
        await self._overview.close()
