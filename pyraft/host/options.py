"""Options of a host and of a group: times, limits, addresses."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from pyraft.host.base.arguments import check_by_id, check_is_number, check_type, convert_to_declared_types
from pyraft.host.identity import MAX_ADDRESS_BYTES, MAX_ID, normalize_address
from pyraft.host.log.directory import DATA
from pyraft.host.net.fit import misfit
from pyraft.host.net.limits import Limits
from pyraft.host.net.nodes import MAX_NAME_BYTES
from pyraft.host.net.secret import tls_of_node
from pyraft.host.net.tls import TlsFiles, check_tls
from pyraft.host.snapshots.policy import SNAPSHOT_BYTES as _SNAPSHOT_BYTES
from pyraft.host.snapshots.policy import SNAPSHOT_ENTRIES as _SNAPSHOT_ENTRIES
from pyraft.host.snapshots.policy import Unset as Unset  # noqa: PLC0414 - pickles of GroupOptions name it here
from pyraft.user_input import StrPath, as_path, typed_list, typed_text

_LONGEST_SECONDS: Final = 365 * 86400
_SHORTEST_TICK_SECONDS: Final = 1e-6


if TYPE_CHECKING:

    class OptionalPath:
        """The type of an option that is given as a `str` or a path, and read as a `Path`; or None."""

        def __get__(self, options: object, kind: object = None) -> Path | None: ...
        def __set__(self, options: object, value: StrPath | None) -> None: ...

else:
    OptionalPath = StrPath | None


def _check_counts(options: object, *names: str) -> None:
    """Raise TypeError or ValueError unless these attributes are whole numbers from 1 on."""
    for name in names:
        value = getattr(options, name)
        if not isinstance(value, int):
            raise TypeError(f"{name} is {value!r}; expected an int")
        if value < 1:
            raise ValueError(f"{name} is {value}; expected at least 1")


def _check_numbers(options: object, *names: str) -> None:
    for name in names:
        check_is_number(name, getattr(options, name))


@dataclass(frozen=True, kw_only=True, slots=True)
class HostOptions:
    """The options of one process. Addresses are `host:port`; a URL of that form is taken too.

    The nodes of a new cluster have the same `founders`; a node that is added later has `join` instead. Both are used
    only while the data directory is new, because the cluster is then stored there. Raises ValueError for invalid
    options.
    """

    cluster: str
    """A name of your choice. Nodes of other names are refused."""

    node: int
    """This node's id, in [1, 2^63). Never use it with another data directory."""

    data_dir: OptionalPath = None  # type: ignore[assignment]
    """The directory of logs and snapshots; a `str` may begin with `~`, and is stored as a `Path`. None: in memory, for
    tests and caches; all is lost with the process."""

    log: str = ""
    """The kind of log in `data_dir`: `segments`, `sqlite`, or `rocksdb` (with the extra of that name). Empty: the kind
    that the directory has, and `segments` in a new one. A directory keeps its kind until `pyraft migrate-log` changes
    it. A log of your own goes to `Host.open`."""

    founders: Mapping[int, str] = field(default_factory=dict)
    """The addresses of the founding nodes by id, including this one. Later the node asks them for the present addresses
    of members that it cannot reach."""

    join: Sequence[str] = ()
    """Addresses of some members of a running cluster. Used later as `founders` are."""

    listen: str = ""
    """The address to listen at for other nodes, such as `0.0.0.0:9021`. Empty: `advertise`."""

    advertise: str = ""
    """The address at which other nodes reach this one. Empty: the address in `founders`, or else `listen`."""

    client_address: str = ""
    """The address for clients, in any form that they understand. Other nodes give it to clients while this node
    leads."""

    tls: TlsFiles | None = None
    """Certificates for connections between nodes, or a `Secret`, which is stored as this node's certificates. None:
    plain TCP, only for trusted networks."""

    tick_seconds: float = 0.1
    """Seconds between two ticks. A leader sends a heartbeat at each tick."""

    limits: Limits = field(default_factory=Limits)
    """Limits for connections: sizes and times."""

    close_seconds: float = 60.0
    """Seconds for which `close`, `close_group` and `destroy_group` wait for the disk and the state machines. Then they
    raise TimeoutError, and closing goes on in the background. `math.inf`: no limit."""

    balance_leaders: bool = False
    """Hand groups to other voters of the same priority, so that each node leads about the same number of many groups.
    A hash of group and node decides, also against `Group.transfer`. Use the same on all nodes."""

    def __post_init__(self) -> None:
        if self.data_dir is not None:
            object.__setattr__(self, "data_dir", as_path(self.data_dir, "data_dir"))
        if isinstance(self.join, str):
            object.__setattr__(self, "join", tuple(typed_list(self.join)))
        if isinstance(self.log, str):
            object.__setattr__(self, "log", typed_text(self.log).lower())
        self._check_types()
        for name, most in (("cluster", MAX_NAME_BYTES), ("client_address", MAX_ADDRESS_BYTES)):
            if (size := len(str(getattr(self, name)).encode())) > most:
                raise ValueError(f"{name} has {size} bytes in UTF-8; expected at most {most}")
        if not 0 < self.node <= MAX_ID:
            raise ValueError(f"node is {self.node}; expected a number from 1 to 2^63 - 1")
        if not self.cluster or len(self.cluster) > 100 or not self.cluster.isprintable():
            raise ValueError(f"cluster is {self.cluster!r}; expected a name of 1 to 100 printable characters")
        if self.log != "" and self.log not in DATA:
            raise ValueError(f"log is {self.log!r}; expected one of {', '.join(DATA)}")
        if self.founders and self.join:
            raise ValueError("founders and join are both given; a node founds a cluster, or joins one")
        if self.founders and self.node not in self.founders:
            raise ValueError(
                f"node {self.node} is not among the founders {sorted(self.founders)}; to join later, use join"
            )
        if not _SHORTEST_TICK_SECONDS <= self.tick_seconds <= 60:
            raise ValueError(f"tick_seconds is {self.tick_seconds}; expected a time from a microsecond to a minute")
        if not (0 < self.close_seconds <= _LONGEST_SECONDS or self.close_seconds == math.inf):
            raise ValueError(f"close_seconds is {self.close_seconds}; expected more than 0, up to a year, or math.inf")
        addresses = {id: normalize_address(address) for id, address in self.founders.items()}
        for id, address in addresses.items():
            if not 0 < id <= MAX_ID:
                raise ValueError(f"founder {id}: expected an id from 1 to 2^63 - 1")
            if other := next((one for one, taken in addresses.items() if taken == address and one < id), None):
                raise ValueError(f"founders {other} and {id} have the same address {address}")
        if not self.own_address():
            raise ValueError("no address for this node: give founders, advertise or listen")
        if self.tls is not None:
            object.__setattr__(self, "tls", tls_of_node(self.tls, self.node))
        convert_to_declared_types(self)

    def _check_types(self) -> None:
        for id in (self.node, *(self.founders if isinstance(self.founders, Mapping) else ())):
            if not isinstance(id, int):
                raise TypeError(f"expected the id of a node as an int, got {id!r}")
        check_by_id("founders", self.founders)
        check_type("balance_leaders", self.balance_leaders, int, "True or False")
        check_type("limits", self.limits, Limits)
        check_tls(self.tls)
        _check_numbers(self, "tick_seconds", "close_seconds")

    def own_address(self) -> str:
        """Return the address at which other nodes reach this one, normalised; empty if none was given."""
        given = self.advertise or self.founders.get(self.node, "") or self.listen
        return normalize_address(given) if given else ""


@dataclass(frozen=True, kw_only=True, slots=True)
class GroupOptions:
    """The options of a group: times in ticks unless the name says seconds, sizes in bytes. Use the same on all
    members.
    """

    election_ticks: int = 10
    """A follower starts an election after one to two times as many ticks without a message from the leader."""

    request_seconds: float = 5.0
    """Seconds after which a request that is not served fails."""

    max_request_bytes: int = 2 << 20
    """The longest single request. `Limits.message_bytes` must be larger."""

    max_requests: int = 4096
    """Requests that may wait on this node at the same time."""

    max_waiting_bytes: int = 64 << 20
    """The total size of these requests; a single one may be larger."""

    max_reads: int = 16384
    """Reads that may wait on this node at the same time."""

    max_client_sessions: int = 4096
    """Client sessions that the group keeps. The one that was unused for the longest time is deleted first. The value of
    the node that proposed the last registration applies to all members."""

    batch_bytes: int = 32 << 10
    """The total size of requests that are put into one entry."""

    batch_seconds: float = 0.01
    """While an earlier entry of this node is unanswered, requests wait to share the next one, for at most so long after
    that one has left. 0: they never wait, which costs throughput and gives the lowest latency over slow links."""

    inflight_bytes: int = 16 << 20
    """Bytes of entries that one follower has not acknowledged yet."""

    snapshot_entries: int = _SNAPSHOT_ENTRIES
    """A snapshot is made after so many applied entries. If it is not set, 10,000 is only a minimum with a log in
    `segments` or `rocksdb`: the snapshot waits until the log has four times the size of the last one, or would take
    five seconds to replay. That of a durable state machine does not wait."""

    snapshot_bytes: int = _SNAPSHOT_BYTES
    """A snapshot is also made after so many bytes of applied entries. If it is not set, 16 MiB is a minimum in the same
    way."""

    snapshot_seconds: float = 0.0
    """A snapshot is also made so many seconds after the first request that the last one lacks, even if the group rests
    by then. So none is made while nothing changes. 0: never by time."""

    keep_snapshots: int = 2
    """Snapshots that stay on the disk, the last one included."""

    catch_up_entries: int = 5_000
    """Entries before the snapshot that stay in the log, for followers that are slightly behind."""

    catch_up_bytes: int = 4 << 20
    """The maximum size of these entries."""

    slow_follower_bytes: int = 64 << 20
    """Bytes of entries that a leader keeps in addition to `catch_up_bytes` for a slow follower that still answers. A
    follower that receives a snapshot needs all entries that are written during the transfer."""

    idle_ticks: int = 20
    """After so many ticks in which nothing happens, a group rests: its leader sends no heartbeats until the next
    request (`pyraft.host.runtime.rest`). 0: never. Groups with `lease_reads` or `promise_lease` never rest. While more
    than 128 groups of the host are awake, a tenth of it is enough."""

    learner_margin: int = 0
    """A learner may become a voter if it is at most so many entries behind the commit index of one tick ago."""

    lease_reads: bool = False
    """Answer linearizable reads by the leader's lease, without asking a quorum. This is faster, but only correct if the
    clocks of all members run at nearly the same rate (`pyraft.core.lease`). Reads ask a quorum as long as some voter
    has neither this nor `promise_lease`, or a shorter election timeout than the leader."""

    promise_lease: bool = False
    """Do not vote while another node may have a lease. After a start, the node does not vote for one election
    timeout."""

    isolate_apply_errors: bool = False
    """An exception in the state machine's `apply` stops this group alone, and not the host. `Listener.failed` and the
    group's calls report it; `Host.failure` does not. Close the group, and open it with a corrected state machine."""

    def __post_init__(self) -> None:
        _check_counts(self, "election_ticks", "max_request_bytes", "max_requests", "max_waiting_bytes", "max_reads")
        _check_counts(self, "max_client_sessions", "snapshot_entries", "snapshot_bytes", "keep_snapshots")
        _check_counts(self, "batch_bytes", "inflight_bytes")
        _check_numbers(self, "request_seconds", "batch_seconds", "snapshot_seconds", "idle_ticks", "learner_margin")
        _check_numbers(self, "catch_up_entries", "catch_up_bytes", "slow_follower_bytes")
        if not 0 <= self.batch_seconds <= 1:
            raise ValueError(f"batch_seconds is {self.batch_seconds}; expected a time from 0 to 1")
        if not 2 <= self.election_ticks < 2**60:
            raise ValueError(f"election_ticks is {self.election_ticks}; expected at least 2, and less than 2^60")
        if not self.learner_margin >= 0:
            raise ValueError(f"learner_margin is {self.learner_margin}; expected at least 0")
        if self.idle_ticks < 0:
            raise ValueError(f"idle_ticks is {self.idle_ticks}; expected a number of ticks, or 0 for never")
        if not 0 < self.request_seconds <= _LONGEST_SECONDS:
            raise ValueError(f"request_seconds is {self.request_seconds}; expected more than 0, and at most a year")
        if not 0 <= self.snapshot_seconds <= _LONGEST_SECONDS:
            raise ValueError(f"snapshot_seconds is {self.snapshot_seconds}; expected at most a year, or 0 for never")
        if self.max_client_sessions >= 2**32:
            raise ValueError(f"max_client_sessions is {self.max_client_sessions}; expected less than 2^32")
        convert_to_declared_types(self)

    def check_fit(self, limits: Limits) -> None:
        """Raise ValueError if an entry may be longer than a message: it would stay in the leader's log, and all that
        follows with it.
        """
        for name in ("max_request_bytes", "batch_bytes"):
            if problem := misfit(name, getattr(self, name), limits.request_bytes, "message_bytes"):
                raise ValueError(problem)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientLimits:
    """Limits for the clients of a node: counts and bytes."""

    connections: int = 256
    """Connected clients. Each may use `GroupOptions.max_request_bytes` of memory for an incomplete request."""
    requests: int = 1024
    """Unanswered requests of one client."""
    bytes: int = 4 << 20
    """The total size of these requests; a single one may be larger."""
    all_bytes: int = 256 << 20
    """The total size of the unanswered requests of all clients. Beyond it, new requests are refused; a single one
    may be larger."""
    network: Limits = field(default_factory=Limits)
    """Limits for connections: `handshakes`, `handshake_seconds`, `ping_seconds` and `write_seconds` are used; with TLS
    also `least_snapshot_bytes_per_second`, for what may still be under way when a client stops reading."""

    def __post_init__(self) -> None:
        _check_counts(self, "connections", "requests", "bytes", "all_bytes")
