"""Settings: defines every option of a node. Flags, environment variables and file keys derive from it.

A field `data_dir` is `--data-dir`, `RAFTEXAMPLE_DATA_DIR` and `data-dir`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from pyraft.user_input import typed_path, typed_text
from pyraft.util.open_files import open_files_limit

from .values import (
    address,
    addresses,
    choice,
    flag,
    founders,
    host,
    listening_address,
    name,
    number,
)

DEFAULT_CLUSTER: Final = "http://127.0.0.1:9021"

LOGS: Final = ("segments", "sqlite", "rocksdb")
_MAX_INTEGER: Final = (1 << 63) - 1
_MAX_CLIENTS: Final = 2048
_LATER: Final[Any] = None
"""Placeholder default for settings that `checks.complete` derives from others."""


def affordable_clients() -> int:
    """Return the client connection limit: half of the process's file descriptor limit, capped to bound memory use.

    With TLS, asyncio needs 256 KiB per connection.
    """
    return max(1, min(_MAX_CLIENTS, open_files_limit() // 2))


def _about(read: Callable[[str], object], metavar: str, help: str) -> Mapping[str, Any]:
    return {"read": read, "metavar": metavar, "help": help}


@dataclass(kw_only=True)
class Settings:
    """The options of one node. Those that were not given have their defaults, or follow from others."""

    id: int = field(default=1, metadata=_about(number(1, _MAX_INTEGER), "N", "this node's id"))
    cluster: Mapping[int, str] = field(
        default=_LATER,
        metadata=_about(
            founders,
            "ADDRESS,...",
            "peer addresses of the initial members, as http://host:port with ids from 1, or as id=host:port; the "
            f"same on all of them. Used only while the data directory is new (default: {DEFAULT_CLUSTER})",
        ),
    )
    join: Sequence[str] = field(
        default_factory=list,
        metadata=_about(
            addresses,
            "ADDRESS,...",
            "join a running cluster: the addresses of some of its members. Without addresses, as in etcd's "
            "raftexample: those in --cluster, which then names this node, too",
        ),
    )
    cluster_name: str = field(
        default="raftexample", metadata=_about(name, "S", "the name of the cluster; nodes with another one are refused")
    )
    data_dir: Path = field(
        default=_LATER, metadata=_about(typed_path, "D", "the data directory (default: raftexample-N)")
    )
    log: str = field(
        default="",
        metadata=_about(
            choice(*LOGS),
            "KIND",
            f"the log backend: {', '.join(LOGS)} (default: that of the data directory; {LOGS[0]} in a new one)",
        ),
    )

    listen: str = field(
        default="",
        metadata=_about(listening_address, "ADDRESS", "address to listen at for other nodes (default: --advertise)"),
    )
    advertise: str = field(
        default="", metadata=_about(address, "ADDRESS", "address of this node for the others, if it has changed")
    )
    port: int = field(default=9121, metadata=_about(number(0, 65535), "PORT", "port for clients"))
    bind: str = field(default="127.0.0.1", metadata=_about(host, "ADDRESS", "address for clients"))
    client_url: str = field(
        default=_LATER,
        metadata=_about(typed_text, "URL", "URL of this node for clients (default: from --bind and --port)"),
    )
    stream_port: int | None = field(
        default=None,
        metadata=_about(number(0, 65535), "PORT", "port for programs with pyraft.host.Client (default: none)"),
    )
    max_clients: int = field(
        default_factory=affordable_clients,
        metadata=_about(
            number(1, 1 << 20),
            "N",
            "maximum client connections; the default is half of the limit on open files, at most 2,048",
        ),
    )

    cert_file: Path | None = field(
        default=None, metadata=_about(typed_path, "FILE", "this node's certificate for clients, which then use https")
    )
    key_file: Path | None = field(default=None, metadata=_about(typed_path, "FILE", "the private key of --cert-file"))
    trusted_ca_file: Path | None = field(
        default=None,
        metadata=_about(
            typed_path, "FILE", "CA that signed the other nodes' HTTPS certificates (default: the system's CAs)"
        ),
    )
    tokens_file: Path | None = field(
        default=None,
        metadata=_about(typed_path, "FILE", "tokens for clients, one line each: NAME ROLE TOKEN"),
    )
    stream_trusted_ca_file: Path | None = field(
        default=None,
        metadata=_about(
            typed_path, "FILE", "clients of --stream-port need a certificate from this CA, and may read and write"
        ),
    )
    peer_cert_file: Path | None = field(
        default=None,
        metadata=_about(typed_path, "FILE", "this node's certificate for other nodes; it must have the name node-N"),
    )
    peer_key_file: Path | None = field(
        default=None, metadata=_about(typed_path, "FILE", "the private key of --peer-cert-file")
    )
    peer_trusted_ca_file: Path | None = field(
        default=None,
        metadata=_about(typed_path, "FILE", "CA that signed the nodes' peer certificates; it must sign no others"),
    )
    insecure: bool = field(
        default=False,
        metadata=_about(
            flag,
            "",
            "accept connections from other machines without certificates and tokens; only for trusted networks",
        ),
    )

    snapshot_count: int | None = field(
        default=None,
        metadata=_about(
            number(1, _MAX_INTEGER), "N", "entries between snapshots (default: 10000; more with a large store)"
        ),
    )
    tick_ms: int = field(
        default=100,
        metadata=_about(
            number(1, 60_000),
            "T",
            "heartbeat interval in milliseconds; elections start after 10 to 20 intervals without one",
        ),
    )
    lease: str = field(
        default="off",
        metadata=_about(
            choice("off", "promise", "read"),
            "HOW",
            "answer reads by the leader's lease, which relies on clocks of nearly the same rate: first `promise` on "
            "every node, then `read` (default: off, a quorum confirms reads)",
        ),
    )
    go_compat: bool = field(
        default=False,
        metadata=_about(
            flag,
            "",
            "as in etcd's raftexample: POST /N and DELETE /N act on members, a query is a part of the key, and a "
            "removed node exits",
        ),
    )
    record: Path | None = field(
        default=None,
        metadata=_about(typed_path, "DIR", "write a recording for `rafttest replay` to DIR; it takes at most 64 MiB"),
    )
    log_level: str = field(
        default="info",
        metadata=_about(choice("debug", "info", "warning", "error"), "LEVEL", "debug, info, warning, error"),
    )
    log_format: str = field(
        default="text", metadata=_about(choice("text", "json"), "FORMAT", "text, or json: one object per line")
    )
