"""A Raft state machine with no I/O: messages and ticks in, `Ready` out, `advance()` when it is done.

Read in this order: `rawnode` (what an application holds), `ready` (what it has to do), `ready_loop` and `duties` (the
loop that sees to the order), `config`, `storage`; then `core.step` and the modules that it leads to: `core.roles`,
`election`, `replication`, `acks`, `reads`, `membership`.

These modules are not the core, and `import pyraft` loads none of them:

    aio         the core on asyncio
    host        network, disk, snapshots and membership around a state machine
    blocks      pieces for state machines
    admin       a port and commands for operators
    service     a typed, replicated class
    examples    raftexample and shardkv
    __main__, serve_command, command, user_input, pem_files, processes, signatures      commands, and checks of input
"""

from pyraft import deprecated as _deprecated
from pyraft import rawnode as _rawnode
from pyraft.anomalies import Anomalies
from pyraft.bootstrap import Peer
from pyraft.config import Config, RandomSource
from pyraft.core_state import CoreState
from pyraft.driven_node import DrivenNode
from pyraft.duties import Duties
from pyraft.errors import (
    CompactedError,
    ConfChangeError,
    ConfigError,
    DecodeError,
    DropReason,
    EncodeError,
    ForwardedProposalDroppedError,
    InvalidMessageError,
    InvalidReason,
    InvariantError,
    LocalMessageError,
    MisuseError,
    NodeFailedError,
    PeerNotFoundError,
    ProposalDroppedError,
    RaftError,
    ReadDroppedError,
    ReadDropReason,
    SnapshotOutOfDateError,
    SnapshotUnavailableError,
    StepError,
    StorageError,
    UnavailableError,
)
from pyraft.log_write import LogWrite
from pyraft.logger import Logger, NullLogger
from pyraft.memory_storage import MemoryStorage
from pyraft.node_like import NodeLike, NodeProxy
from pyraft.rawnode import RawNode
from pyraft.ready import AbortedRead, ReadState, Ready, RefusedConfChange, SoftState
from pyraft.ready_loop import ReadyLoop
from pyraft.status import BasicStatus, Status
from pyraft.storage import Storage, WritableStorage
from pyraft.trace_logger import TracedConfChange, TracedMessage, TraceEvent, TraceLogger
from pyraft.tracker.configuration import Configuration
from pyraft.tracker.progress import Progress, ProgressState
from pyraft.types import (
    NO_LIMIT,
    CampaignRefusal,
    ReadOnlyOption,
    Role,
    SnapshotStatus,
    TransferRefusal,
)

_deprecated.install()

__version__ = "0.4.0"

COMPILED = not (_rawnode.__file__ or "").endswith(".py")
"""True if the core runs as machine code, False if it is interpreted."""

__all__ = [
    "COMPILED",
    "NO_LIMIT",
    "AbortedRead",
    "Anomalies",
    "BasicStatus",
    "CampaignRefusal",
    "CompactedError",
    "ConfChangeError",
    "Config",
    "ConfigError",
    "Configuration",
    "CoreState",
    "DecodeError",
    "DrivenNode",
    "DropReason",
    "Duties",
    "EncodeError",
    "ForwardedProposalDroppedError",
    "InvalidMessageError",
    "InvalidReason",
    "InvariantError",
    "LocalMessageError",
    "LogWrite",
    "Logger",
    "MemoryStorage",
    "MisuseError",
    "NodeFailedError",
    "NodeLike",
    "NodeProxy",
    "NullLogger",
    "Peer",
    "PeerNotFoundError",
    "Progress",
    "ProgressState",
    "ProposalDroppedError",
    "RaftError",
    "RandomSource",
    "RawNode",
    "ReadDropReason",
    "ReadDroppedError",
    "ReadOnlyOption",
    "ReadState",
    "Ready",
    "ReadyLoop",
    "RefusedConfChange",
    "Role",
    "SnapshotOutOfDateError",
    "SnapshotStatus",
    "SnapshotUnavailableError",
    "SoftState",
    "Status",
    "StepError",
    "Storage",
    "StorageError",
    "TraceEvent",
    "TraceLogger",
    "TracedConfChange",
    "TracedMessage",
    "TransferRefusal",
    "UnavailableError",
    "WritableStorage",
]
