"""pyraft.host: bring a state machine, get a replicated service.

    host = await Host.open(HostOptions(cluster="shop", node=1, data_dir=Path("data-1"), founders=FOUNDERS))
    group = await host.open_group("counter", Counter())
    value = await group.propose(b"+1")

A host is one process of a cluster: one port, one log store, any number of Raft groups. It drives a `pyraft.RawNode` for
each, and needs nothing but the standard library. The core knows nothing of it.

Read `machine` (what an application brings), `group` (what it may ask), `host`, `options` and `errors` first.
The modules beside them are the public side. The folders are the layers below it, from the top:

    runtime/    what a process has once: the table of groups, routing, ticks, repair
    replica/    what each group has: its driver, and the parts that apply, send, lead and change the members
    net/        the wire
    snapshots/  the files of snapshots
    log/        the disk
    base/       threads, turns, lifecycles, announcements, the bytes of requests and sessions

docs/design.md has the threads, who owns what, and the way of a proposal.
"""

from __future__ import annotations

try:
    import fcntl as _fcntl  # noqa: F401
except ModuleNotFoundError:
    raise ModuleNotFoundError("pyraft.host needs a POSIX system, such as Linux or macOS", name="fcntl") from None

from pyraft.host.base.client_number import ClientNumber
from pyraft.host.client import Client
from pyraft.host.clients import CheckByCaller, ClientServer, serve_clients
from pyraft.host.durable import SqliteStateMachine
from pyraft.host.errors import (
    ChangeRefusedError,
    GroupBusyError,
    GroupDestroyedError,
    GroupError,
    HostError,
    LogError,
    MembersChangedError,
    NewerVersionError,
    NotLeaderError,
    NotServedError,
    RemovedError,
    RequestRefusedError,
    SessionExpiredError,
    TermChangedError,
    UnknownGroupError,
    VersionError,
)
from pyraft.host.event_loop import new_event_loop, tune_garbage_collector
from pyraft.host.group import Group, GroupStatus, NodeAddresses
from pyraft.host.host import Host
from pyraft.host.identity import cluster_id, normalize_address
from pyraft.host.large import CapturedDict, LargeDict
from pyraft.host.log.directory import DataDirectoryError, DirectoryLockedError
from pyraft.host.log.interface import LogStore
from pyraft.host.log.memory import MemoryLog
from pyraft.host.log.sqlite import open_sqlite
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
from pyraft.host.net.secret import Credential, Secret
from pyraft.host.net.streams import Streams, StreamServer, run_stream
from pyraft.host.net.tcp import TcpStreams
from pyraft.host.net.tls import TlsFiles
from pyraft.host.net.transport import PeerStatus
from pyraft.host.options import ClientLimits, GroupOptions, HostOptions
from pyraft.host.snapshots.files import DiskFiles, MemoryFiles
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotReader, SnapshotStore, SnapshotWriter
from pyraft.host.threads import BlockingGroup, BlockingHost
from pyraft.host.versions import HasVersions, Versions, VersionStatus
from pyraft.moved import keep_old_paths
from pyraft.user_input import escape_logs

keep_old_paths()
escape_logs(__name__)  # names of groups, addresses and what peers say reach the log in many places

__all__ = [
    "BlockingGroup",
    "BlockingHost",
    "Capture",
    "CapturedDict",
    "ChangeRefusedError",
    "CheckByCaller",
    "Client",
    "ClientLimits",
    "ClientNumber",
    "ClientServer",
    "Credential",
    "DataDirectoryError",
    "DirectoryLockedError",
    "DiskFiles",
    "DurableStateMachine",
    "FileStateMachine",
    "Group",
    "GroupBusyError",
    "GroupDestroyedError",
    "GroupError",
    "GroupOptions",
    "GroupStatus",
    "HasDigest",
    "HasVersions",
    "Host",
    "HostError",
    "HostOptions",
    "LargeDict",
    "Limits",
    "Listener",
    "LogError",
    "LogStore",
    "Members",
    "MembersChangedError",
    "MemoryFiles",
    "MemoryLog",
    "NewerVersionError",
    "NodeAddresses",
    "NotLeaderError",
    "NotServedError",
    "PeerStatus",
    "RemovedError",
    "Request",
    "RequestRefusedError",
    "Secret",
    "SessionExpiredError",
    "SnapshotDamagedError",
    "SnapshotReader",
    "SnapshotStore",
    "SnapshotWriter",
    "SqliteStateMachine",
    "StateMachine",
    "StreamServer",
    "Streams",
    "TcpStreams",
    "TermChangedError",
    "TlsFiles",
    "UnknownGroupError",
    "VersionError",
    "VersionStatus",
    "Versions",
    "cluster_id",
    "new_event_loop",
    "normalize_address",
    "open_sqlite",
    "run_stream",
    "serve_clients",
    "tune_garbage_collector",
]
