"""Names: the DNS of the replicas. It answers in place of the system's look-up, which needs a real thread."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Final
from unittest.mock import patch

from pyraft.host.net.resolver import Resolver, Target, split_address
from rafttest.sim.deployment.cluster import Replica

_LOOK_UP_SECONDS: Final = (0.0,) * 12 + (0.01, 0.01, 0.3, 3.0)


class Names:
    """See the module. A name leads to its replica, unless it is in `missing` or `wrong`."""

    def __init__(self, random: Random) -> None:
        self.replicas: list[Replica] = []
        """Those that have a name."""
        self.missing: list[Replica] = []
        """Those without a record, once for each fault that withholds it."""
        self.wrong: dict[Replica, Replica] = {}
        """Whose name leads to whom."""
        self.is_slow = False
        """Look-ups take time, and a replica that is down has no record, as in Kubernetes."""
        self._random = random

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Answer all look-ups of hosts within the block."""
        with patch.object(Resolver, "resolve", self._resolve):
            yield

    async def _resolve(self, host: str, port: int) -> list[Target]:
        if not host.startswith("replica-"):
            return [(socket.AF_INET, (host, port))]
        if self.is_slow:
            await asyncio.sleep(self._random.choice(_LOOK_UP_SECONDS))
        replica = next((one for one in self.replicas if one.settings.advertise == f"{host}:{port}"), None)
        if replica is None or replica in self.missing or (self.is_slow and not replica.is_up):
            raise socket.gaierror(f"cannot look up {host}: Name or service not known")
        return [(socket.AF_INET, split_address(self.wrong.get(replica, replica).settings.listen))]
