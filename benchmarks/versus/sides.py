"""The sides of the comparison: how the nodes of each are started, and how a load is put on one of them."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any, Final, cast

from benchmarks import builds
from benchmarks.versus.asking import ask
from benchmarks.versus.cluster import ClusterError, Command, Nodes, Place
from benchmarks.versus.etcd import Etcd, has_key
from benchmarks.versus.ours import PROGRAMS, Build, Raftexample

_TIMEOUT_SECONDS: Final = 90.0
_HOST: Final = "pyraft.host, built as raftexample, with the default garbage collector"
_OWN_LOOP: Final = "the node of examples/own_loop, built as raftexample, with a request id for each write"
_PYSYNCOBJ: Final = "PySyncObj 0.3.17, with a journal that it does not sync"
_COUNTING: Final = "own_loop with a store that only counts"


@dataclass(frozen=True)
class Job:
    """So many clients, each with one request at a time, or writes at a fixed `rate`; `peers/load` reads it."""

    kind: str
    clients: int
    value_bytes: int
    warm_up_seconds: float
    seconds: float
    keys: int = 0
    rate: int = 0
    at_follower: bool = False
    process: int = 0
    """For a failover: the leader's process, which the client kills."""
    followers: tuple[str, ...] = ()
    """For a failover: where the other nodes listen for clients."""
    nodes: tuple[int, ...] = ()
    """For a cost: the processes whose time the client reads. The other fields are those of `Load`."""
    batch: int = 0
    leases: int = 0
    watches: int = 0


Answer = Mapping[str, Any]
"""`requests`, and `a_second`, `microseconds` or milliseconds by the kind of load; or `error`."""


@dataclass(frozen=True)
class Side:
    """A system, and what puts a job on one of its nodes."""

    nodes: Nodes
    load: Callable[[Place, Job], Answer]
    snapshots: Callable[[Place], int] | None = None
    """Asks a node how many it has made."""
    make_snapshot: Callable[[Place], object] | None = None
    """Asks a node for one. None if it cannot be asked, and follows `flags_for_keys`."""
    flags_for_keys: Callable[[int], tuple[str, ...]] = lambda _: ()
    """Returns a node's further flags in a cluster with keys, given the writes from one snapshot to the next."""
    figures: Callable[[Place], Mapping[str, int]] | None = None
    """Asks a node of ours for its `Host.figures`."""
    has_key: Callable[[Place, str], bool] = lambda *_: False
    """Asks a store's node by a linearizable read. May raise OSError in place of returning False."""
    ctl: Callable[[], Command] | None = None
    """A store's command line client, which takes `--endpoints ADDRESS get KEY`."""
    clients: tuple[str, ...] = ()
    """The Go modules in `benchmarks/peers` that `load` and `ctl` run."""

    def build(self) -> None:
        """Build its clients and its nodes. Raises NotBuiltError."""
        for client in self.clients:
            builds.go_peer(client)
        self.nodes.build()


class Library:
    """Nodes of a library that count requests or keep keys, with callers in the leader's process. See Nodes."""

    def __init__(self, title: str, program: Callable[[], Command]) -> None:
        self.title = title
        self._program = program

    def build(self) -> None:
        """See Nodes."""
        self._program()

    def command(self, place: Place) -> Command:
        """See Nodes."""
        program = self._program()
        peers = ",".join(f"{host}:{port}" for host, port in place.peers.values())
        options = ("--id", str(place.id), "--peers", peers, "--control", client_address(place))
        return Command((*program.arguments, *options, "--data-dir", str(place.directory / "data")), program.environment)

    def leader(self, place: Place) -> int:
        """See Nodes."""
        return cast(int, ask(place.client, "/leader"))


def client_address(place: Place) -> str:
    """Return where a node listens for clients."""
    return f"{place.client[0]}:{place.client[1]}"


def _counter(path: str, name: str) -> Callable[[Place], int]:
    def read(place: Place) -> int:
        found = re.search(rf"^{name} (\S+)$", str(ask(place.client, path)), re.MULTILINE)
        if found is None:
            raise ClusterError(f"{path} has no {name}")
        return round(float(found[1]))

    return read


def _make_snapshot(place: Place) -> object:
    return ask(place.client, "/-/snapshot", {}, seconds=_TIMEOUT_SECONDS)


def _within(place: Place, job: Job) -> Answer:
    return cast(Answer, ask(place.client, "/load", asdict(job), seconds=job.seconds + _TIMEOUT_SECONDS))


def _metrics(place: Place) -> Mapping[str, int]:
    return cast(Mapping[str, int], ask(place.client, "/figures"))


def output_of(client: Command, *arguments: str, seconds: float = 0) -> bytes:
    """Run a client that needs about so many `seconds`, and return what it prints. Raises ClusterError."""
    command, environment = [*client.arguments, *arguments], {**os.environ, **client.environment}
    try:
        limit = seconds + _TIMEOUT_SECONDS
        return subprocess.run(command, env=environment, capture_output=True, timeout=limit, check=True).stdout
    except subprocess.SubprocessError as error:
        raise ClusterError(f"the client has failed: {repr(getattr(error, 'stderr', error))[-500:]}") from None


def _by_client(program: Callable[[], Command]) -> Callable[[Place, Job], Answer]:
    def load(place: Place, job: Job) -> Answer:
        printed = output_of(program(), client_address(place), json.dumps(asdict(job)), seconds=job.seconds)
        return cast(Answer, json.loads(printed))

    return load


def _with_caller(store: Side, program: Callable[[], Command]) -> Side:
    """Return a store's side with a Python client. Go's still writes the first keys, which is quicker."""
    return replace(
        store, load=lambda place, job: (store.load if job.kind == "fill" else _by_client(program))(place, job)
    )


def _library(title: str, program: Callable[[], Command]) -> Side:
    return Side(
        Library(title, program),
        _within,
        snapshots=lambda place: cast(int, ask(place.client, "/snapshots")),
        make_snapshot=lambda place: ask(place.client, "/snapshots", {}, seconds=_TIMEOUT_SECONDS),
        flags_for_keys=lambda _: ("--keep-keys",),
    )


def _go_program(name: str) -> Callable[[], Command]:
    return lambda: Command((str(builds.go_peer(name)),))


def _python_program(name: str, *arguments: str) -> Callable[[], Command]:
    return lambda: Command((sys.executable, str(PROGRAMS / name), *arguments))


def our_sides(build: Build) -> dict[str, Side]:
    """Return our sides on a build, by name."""
    store = Raftexample(build)
    raftexample = Side(
        store,
        _by_client(_go_program("http_client")),
        snapshots=_counter("/-/metrics", "raftexample_snapshots_made_total"),
        make_snapshot=_make_snapshot,
        figures=store.figures,
        has_key=lambda place, key: bool(ask(place.client, f"/{key}")),
        ctl=lambda: build.command("raftexample_node.py", "ctl"),
        clients=("http_client",),
    )
    return {
        "raftexample": raftexample,
        "Cluster": _with_caller(raftexample, lambda: build.command("caller.py", "Cluster")),
        "host": replace(_library(_HOST, lambda: build.command("library_node.py")), figures=_metrics),
        "own_loop": _library(_OWN_LOOP, lambda: build.command("own_loop_node.py")),
        "own_loop counting": Side(
            Library(_COUNTING, lambda: build.command("own_loop_node.py", "--only-count")), _within
        ),
    }


def peers() -> dict[str, Side]:
    """Return the other projects' sides by name."""
    etcd = Side(
        Etcd(),
        _by_client(_go_program("etcd")),
        snapshots=_counter("/metrics", "etcd_debugging_snap_save_total_duration_seconds_count"),
        flags_for_keys=lambda writes: (f"--snapshot-count={writes}",),
        has_key=has_key,
        ctl=_go_program("etcdctl"),
        clients=("etcdctl",),
    )
    return {
        "etcd": etcd,
        "aetcd": _with_caller(etcd, _python_program("caller.py", "aetcd")),
        "dragonboat": _library("dragonboat 3.3.8, without sessions", _go_program("dragonboat")),
        "hashicorp": Side(Library("hashicorp/raft 1.7.2 on BoltDB", _go_program("hashicorp")), _within),
        "PySyncObj": Side(Library(_PYSYNCOBJ, _python_program("pysyncobj_node.py")), _within),
    }
