"""Simulated DNS for the replicas. It replaces the system resolver, which needs a real thread."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Final
from unittest.mock import patch

from pyraft.net.resolver import Resolver, Target, split_address
from tests.simulators.deployment.cluster import Replica

_LOOK_UP_SECONDS: Final = (0.0,) * 12 + (0.01, 0.01, 0.3, 3.0)


class Names:
    """Simulated DNS. A host name resolves to its replica, unless the replica is in `missing` or `wrong`."""

    def __init__(self, random: Random) -> None:
        self.replicas: list[Replica] = []
        """The replicas that have a host name."""
        self.missing: list[Replica] = []
        """The replicas whose DNS record is missing, listed once for each fault that withholds it."""
        self.wrong: dict[Replica, Replica] = {}
        """Maps a replica to the other replica that its name wrongly resolves to."""
        self.is_slow = False
        """If True, lookups take time, and a replica that is down has no record, as in Kubernetes."""
        self._random = random

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Resolve all host names through this object during the block."""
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
