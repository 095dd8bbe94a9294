"""What a node's metrics are read from."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from pyraft.host import Group, Host
from pyraft.net.pem_files import Reloading

from ..store import Store
from .traffic import Traffic


class Sources:
    """The objects that metrics are read from. `certificates` maps each use to its expiry, in Unix time."""

    def __init__(
        self, host: Host, group: Group, store: Store, traffic: Traffic, certificates: Mapping[str, Reloading[float]]
    ) -> None:
        self.host = host
        self.group = group
        self.store = store
        self.traffic = traffic
        self.certificates = certificates
        self.watches: Callable[[], int] = lambda: 0
        self.clients: Callable[[], int] = lambda: 0
