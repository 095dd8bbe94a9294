"""What a node's metrics are read from."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from pyraft.host import Group, Host
from pyraft.pem_files import Reloading

from ..store import Store
from .traffic import Traffic


@dataclass
class Sources:
    """The objects that metrics are read from. `certificates` maps each use to its expiry, in Unix time."""

    host: Host
    group: Group
    store: Store
    traffic: Traffic
    certificates: Mapping[str, Reloading[float]]
    watches: Callable[[], int] = lambda: 0
    clients: Callable[[], int] = lambda: 0
