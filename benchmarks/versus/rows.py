"""What is compared with what, and the ratio that the project aims at."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Final

PERCENTILES: Final = ("p50", "p99", "p99.9")
"""Kinds of load: writes at a fixed rate, whose figure is that percentile of their latency. They share a measurement."""
FAILOVER: Final = "failover"
"""A kind of load: the leader is killed. Its figure is the time until a write is acknowledged."""
RESTART: Final = "restart"
"""A kind of load: a follower is stopped. Its figure is the time from its next start until it serves a read."""
CTL: Final = "ctl"
"""A kind of load: the store's command line client reads a key. Its figure is the time of that process."""
STARTS: Final = (RESTART, CTL)
DELETE: Final = "delete"
"""A kind of load that uses up the cluster's keys."""
GRANT: Final = "grant"
FLEET: Final = "fleet"
"""Kinds of load that leave many leases behind."""
COSTS: Final = {
    "expire": "expiring {batch:,} keys, {each:,} to a lease",
    "delete_prefix": "deleting a prefix of {batch:,} keys",
    "unwatched_write": "a write that none of {watches:,} watches shows, {clients} clients",
    "watched_write": "a write that {watches:,} watches show, {clients} clients",
    "awaited_write": "a write that {watches:,} watches show before the next",
    "renew": "renewing a lease, {clients} clients",
    FLEET: "renewing a lease in a fleet of {leases:,}",
    GRANT: "granting a lease, {clients} clients",
}
"""Kinds of load whose figure is the processor time of the nodes for one operation, each with its label."""
CALLS: Final = {"call_get": "get", "call_put": "put", "call_items": "items of {keys:,} keys", "call_lock": "a lock"}
"""The same for the processor time of a Python client's process."""
BEFORE: Final = " before"
"""Ends the name of a side of ours that runs another checkout."""
_KEYS: Final = 50_000
_FEW_KEYS: Final = 500
_LISTED_KEYS: Final = 20_000


@dataclass(frozen=True)
class Load:
    """One kind of request to one side, by so many clients, on a cluster to which so many `keys` were written first."""

    side: str
    kind: str
    clients: int
    value_bytes: int = 128
    keys: int = 0
    rate: int = 0
    """For a percentile: the writes a second, in place of `clients`."""
    default_snapshots: bool = False
    """For a percentile: the nodes make snapshots by their default policy, and are asked for none."""
    at_follower: bool = False
    """The clients ask a follower in place of the leader."""
    batch: int = 0
    """For a cost: the keys that one operation removes."""
    leases: int = 0
    """For an expiry: the leases over which those keys are spread. For a fleet: those that are held."""
    watches: int = 0
    """For a cost: the watches that are open meanwhile."""

    @property
    def is_cost(self) -> bool:
        """True if its kind is one of COSTS or CALLS."""
        return self.kind in COSTS or self.kind in CALLS

    @property
    def is_time(self) -> bool:
        """True if its figure is a time, and less is better; otherwise it is in requests a second."""
        return self.is_cost or self.kind in (*PERCENTILES, FAILOVER, *STARTS)

    @property
    def unit(self) -> str:
        """The unit of its figure."""
        return "µs" if self.is_cost else "ms" if self.is_time else "/s"

    @property
    def setup(self) -> tuple[int, bool, bool, bool]:
        """What the loads of a side must have in common to share a cluster."""
        needs_untouched_cluster = self.kind in (*STARTS, DELETE)  # no forced snapshots, and no killed node
        return self.keys, self.default_snapshots, needs_untouched_cluster, self.is_cost

    @property
    def forces_snapshots(self) -> bool:
        """True if the benchmark says when the nodes make snapshots."""
        return bool(self.rate) and not self.default_snapshots

    @property
    def label(self) -> str:
        """Its name, without the side."""
        if self.kind in CALLS:
            return f"caller's cost of {CALLS[self.kind].format(keys=self.keys)}, by {self.clients}"
        if self.is_cost:
            return "cost of " + COSTS[self.kind].format(**asdict(self), each=self.batch // max(1, self.leases))
        if self.kind == FAILOVER:
            return "kill -9 to the next write"
        if self.kind == RESTART:
            return f"restart with {self.keys:,} keys"
        if self.kind == CTL:
            return "ctl get"
        if self.rate:
            snapshots = ", default snapshots" if self.default_snapshots else ""
            return f"{self.kind} at {self.rate:,} writes a second{snapshots}"
        size = "" if self.value_bytes == Load.value_bytes else f" of {self.value_bytes // 1024} KiB"
        return f"{self.kind} {self.clients:,}{size}{' at a follower' if self.at_follower else ''}"


@dataclass(frozen=True)
class Row:
    """Two loads, and the target for ours divided by theirs: the most for a time, and the least for a rate."""

    ours: Load
    theirs: Load
    target: float | None
    """None if the row is only shown."""

    @property
    def label(self) -> str:
        """Its name in tables."""
        return f"{self.ours.side} / {self.theirs.side}: {self.ours.label}"


def _rows(
    ours: str,
    theirs: str,
    kind: str,
    targets: Mapping[int, float | None],
    value_bytes: int = Load.value_bytes,
    keys: int = 0,
    *,
    at_follower: bool = False,
) -> list[Row]:
    loads = [Load(ours, kind, clients, value_bytes, keys, at_follower=at_follower) for clients in targets]
    return [Row(load, replace(load, side=theirs), targets[load.clients]) for load in loads]


def _latencies(
    ours: str, theirs: str, rate: int, targets: Mapping[str, float], *, default_snapshots: bool = False
) -> list[Row]:
    loads = [Load(ours, kind, 0, keys=_KEYS, rate=rate, default_snapshots=default_snapshots) for kind in PERCENTILES]
    return [Row(load, replace(load, side=theirs), targets.get(load.kind)) for load in loads]


def _cost(kind: str, clients: int = 1, *, batch: int = 0, leases: int = 0, watches: int = 0) -> Row:
    load = Load("raftexample", kind, clients, batch=batch, leases=leases, watches=watches)
    return Row(load, replace(load, side="etcd"), 0.5)


_HOLDERS: Final = Load("Cluster", FLEET, 1, keys=_LISTED_KEYS, leases=3000)

ROWS: Final = (
    *_rows("raftexample", "etcd", "put", {1: 1.2, 16: 1.6, 64: 1.8, 256: 1.9}),
    *_rows("raftexample", "etcd", "get", {1: 1.6, 64: 1.6}),
    *_rows("raftexample", "etcd", "put", {1: None, 16: 1.0, 64: 1.0}, at_follower=True),
    *_rows("raftexample", "etcd", "stale_get", {16: 1.0}, at_follower=True),
    *_rows("raftexample", "etcd", "put", {16: 1.5}, value_bytes=64 * 1024),
    *_rows("raftexample", "etcd", DELETE, {16: 1.0}, keys=_KEYS),
    *_rows("raftexample", "etcd", "txn", {16: 1.0}),
    *_rows("raftexample", "etcd", "page", {16: 1.0}),
    *_rows("raftexample", "etcd", "watched_put", {16: 1.0}),
    *_latencies("raftexample", "etcd", 1000, {}),
    *_latencies("raftexample", "etcd", 1000, {}, default_snapshots=True),
    *_rows("raftexample", "etcd", FAILOVER, {1: 1.0}, keys=_KEYS),
    *_rows("raftexample", "etcd", RESTART, {1: None}, keys=_KEYS),
    *_rows("raftexample", "etcd", RESTART, {1: None}, keys=_FEW_KEYS),
    *_rows("raftexample", "etcd", CTL, {1: None}, keys=_FEW_KEYS),
    _cost("expire", batch=10_000, leases=1),
    _cost("expire", batch=10_000, leases=1000),
    _cost("delete_prefix", batch=1000),
    _cost("unwatched_write", 16, watches=1000),
    _cost("watched_write", 16, watches=1000),
    _cost("awaited_write", watches=1000),
    _cost("renew", 16),
    _cost(GRANT, 16),
    *_rows("Cluster", "aetcd", "call_get", {1: 1.0, 64: 1.0}, keys=_LISTED_KEYS),
    *_rows("Cluster", "aetcd", "call_put", {1: 1.0, 64: 1.0}, keys=_LISTED_KEYS),
    *_rows("Cluster", "aetcd", "call_items", {1: 3.0, 64: 3.0}, keys=_LISTED_KEYS),
    *_rows("Cluster", "aetcd", "call_lock", {1: None, 64: None}, keys=_LISTED_KEYS),
    Row(_HOLDERS, replace(_HOLDERS, side="aetcd"), 0.6),
    *_rows("host", "dragonboat", "propose", {1: 1.5, 16: 1.6, 256: 1.3, 1024: 1.0}),
    *_rows("host", "hashicorp", "propose", {1: 1.4, 16: 3.0, 256: 1.7, 1024: 1.2}),
    *_rows("host", "PySyncObj", "propose", dict.fromkeys((1, 256))),
    Row(Load("host", "propose_all", 1024), Load("dragonboat", "propose", 1024), 1.1),
    *_latencies("host", "dragonboat", 5000, {}),
    *_rows("own_loop", "dragonboat", "propose", {1: 0.9, 16: 1.0, 256: 1.0, 1024: 0.9}),
    *_latencies("own_loop", "dragonboat", 5000, {"p99": 1.0, "p99.9": 1.0}),
    *_rows("own_loop counting", "dragonboat", "propose", dict.fromkeys((1, 16, 256, 1024))),
    *_rows("own_loop", "hashicorp", "propose", {1: 1.0, 16: 1.0, 256: 1.0, 1024: 1.0}),
)


def rows_beside_before() -> list[Row]:
    """Return a row for each load of ours, beside the same load on another checkout."""
    loads = dict.fromkeys(row.ours for row in ROWS if row.ours.kind != "call_lock")  # 0.19 has no locks.
    return [Row(load, replace(load, side=load.side + BEFORE), None) for load in loads]
