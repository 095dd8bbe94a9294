"""pyraft.host: bring a state machine, get a replicated service.

    host = await Host.open(HostOptions(cluster="shop", node=1, data_dir=Path("data-1"), founders=FOUNDERS))
    group = await host.open_group("counter", Counter())
    value = await group.propose(b"+1")

A host is one process of a cluster: one port, one log store, any number of Raft groups. It drives a `pyraft.RawNode` for
each, and needs nothing but the standard library. The core knows nothing of it.

Read in this order: `machine` (what an application brings), `large`, `durable` and `durable_rocksdb` (help with that),
`group` (what it may ask), `host`, `options`, `errors`; then how it works: `turns` (the loop around the cores), `driver`
(the duties of one group), `replica` (its lifecycle, and who may use its state machine), `runtime` (the table of
groups), `network`, `routing`, `group_log`, `requests`, `sessions`, `outbox`, `reads`, `lease_clock`, `promises`,
`announcements`, `membership`, `steps`, `state`, `snapshots`, `repair`, `digests`, `leadership`, `rest`, `core_config`,
`core_log`, `complaints`; `identity`, `nodes`, `doubts` and `peers` (who is who), `log` (the disk), `net` (the wire);
`event_loop`; `clients` and `client`: a port for programs elsewhere, and what they use it with; `recovery` and `backup`:
what operators need.
"""

from __future__ import annotations

try:
    import fcntl as _fcntl  # noqa: F401
except ModuleNotFoundError:
    raise ModuleNotFoundError("pyraft.host needs a POSIX system, such as Linux or macOS", name="fcntl") from None

from pyraft.host.client import Client
from pyraft.host.clients import ClientServer, serve_clients
from pyraft.host.durable import SqliteStateMachine
from pyraft.host.errors import (
    ChangeRefusedError,
    GroupBusyError,
    GroupError,
    HostError,
    NotLeaderError,
    NotServedError,
    RemovedError,
    SessionExpiredError,
    TermChangedError,
)
from pyraft.host.event_loop import new_event_loop
from pyraft.host.group import Group, GroupStatus, NodeAddresses
from pyraft.host.host import Host
from pyraft.host.identity import cluster_id, normalize_address
from pyraft.host.large import CapturedDict, LargeDict
from pyraft.host.log.directory import DataDirectoryError
from pyraft.host.log.interface import LogStore
from pyraft.host.log.memory import MemoryLog
from pyraft.host.log.sqlite import open_sqlite
from pyraft.host.log.writer import LogError
from pyraft.host.machine import (
    Capture,
    DurableStateMachine,
    FileStateMachine,
    HasDigest,
    Listener,
    Request,
    StateMachine,
)
from pyraft.host.membership import Members
from pyraft.host.net.limits import Limits
from pyraft.host.net.tls import TlsFiles
from pyraft.host.net.transport import PeerStatus
from pyraft.host.options import ClientLimits, GroupOptions, HostOptions
from pyraft.host.requests import ClientNumber
from pyraft.host.snapshots.files import DiskFiles, MemoryFiles
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotReader, SnapshotStore, SnapshotWriter
from pyraft.host.threads import BlockingGroup, BlockingHost
from pyraft.user_input import escape_logs

escape_logs(__name__)  # names of groups, addresses and what peers say reach the log in many places

__all__ = [
    "BlockingGroup",
    "BlockingHost",
    "Capture",
    "CapturedDict",
    "ChangeRefusedError",
    "Client",
    "ClientLimits",
    "ClientNumber",
    "ClientServer",
    "DataDirectoryError",
    "DiskFiles",
    "DurableStateMachine",
    "FileStateMachine",
    "Group",
    "GroupBusyError",
    "GroupError",
    "GroupOptions",
    "GroupStatus",
    "HasDigest",
    "Host",
    "HostError",
    "HostOptions",
    "LargeDict",
    "Limits",
    "Listener",
    "LogError",
    "LogStore",
    "Members",
    "MemoryFiles",
    "MemoryLog",
    "NodeAddresses",
    "NotLeaderError",
    "NotServedError",
    "PeerStatus",
    "RemovedError",
    "Request",
    "SessionExpiredError",
    "SnapshotDamagedError",
    "SnapshotReader",
    "SnapshotStore",
    "SnapshotWriter",
    "SqliteStateMachine",
    "StateMachine",
    "TermChangedError",
    "TlsFiles",
    "cluster_id",
    "new_event_loop",
    "normalize_address",
    "open_sqlite",
    "serve_clients",
]
