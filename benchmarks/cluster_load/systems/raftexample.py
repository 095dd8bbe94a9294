"""The store of `examples/raftexample`, with the core compiled or interpreted, of this checkout or another one."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from pathlib import Path
from typing import Final, cast

from benchmarks.builds import ROOT, NotBuiltError
from benchmarks.cluster_load.systems.base import Command, HttpRequests, Place, Requests
from benchmarks.cluster_load.wire import ask, request
from examples.raftexample import store

NODE: Final = ROOT / "benchmarks" / "cluster_load" / "nodes" / "raftexample_node.py"
_IS_COMPILED: Final = "import pyraft; print(pyraft.COMPILED)"


class RaftexampleRequests(HttpRequests):
    """The key is the path, the value the body."""

    name: str = "raftexample"

    def put(self, key: bytes, value: bytes) -> bytes:
        """See Requests."""
        return request(b"PUT", b"/" + key, value)

    def get(self, key: bytes) -> bytes:
        """See Requests."""
        return request(b"GET", b"/" + key)

    def shown(self, value: bytes) -> bytes:
        """See Requests."""
        return value


class StreamRequests(RaftexampleRequests):
    """Commands and queries of the store as they are, for `pyraft.host.Client`."""

    name: str = "stream"
    is_stream: bool = True

    def put(self, key: bytes, value: bytes) -> bytes:
        """See Requests."""
        return store.command(store.put(key, value))

    def get(self, key: bytes) -> bytes:
        """See Requests."""
        return key


class Raftexample:
    """See System."""

    requests: Requests = RaftexampleRequests()

    def __init__(self, name: str, title: str, *, compiled: bool, find: Callable[[], Sequence[Path]]) -> None:
        """Describe a build. `find` returns the directories with its modules, the first one first; it may build them."""
        self.name = name
        self.title = title
        self._is_compiled = compiled
        self._find = find
        self._environment: dict[str, str] = {}
        self._options: tuple[str, ...] = ()

    def with_log(self, kind: str) -> Raftexample:
        """Return the same with another kind of log."""
        other = copy(self)
        other.name, other.title = f"{self.name}-{kind}", f"{self.title}, log: {kind}"
        other._options = ("--log", kind)
        return other

    def build(self) -> None:
        """See System."""
        self._environment = {"PYTHONPATH": ":".join(map(str, self._find()))}
        said = subprocess.run(
            [sys.executable, "-P", "-c", _IS_COMPILED],
            env=self._environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if said.stdout.strip() != str(self._is_compiled):
            raise NotBuiltError(f"expected compiled: {self._is_compiled}, got {said.stdout}{said.stderr[-500:]}")

    def python(self, *arguments: str) -> Command:
        """Return how a program is run with the modules of this system."""
        return Command((sys.executable, "-P", *arguments), self._environment)

    def command(self, place: Place) -> Command:
        """See System."""
        founders = ",".join(f"{id}={host}:{port}" for id, (host, port) in place.peers.items())
        options = ("--id", str(place.id), "--cluster", founders, "--port", str(place.client[1]))
        return self.python(str(NODE), *options, *self._options, "--data-dir", str(place.directory / "data"))

    def leader(self, place: Place) -> int:
        """See System."""
        return int(cast(int, self._status(place)["leader"]) or 0)

    def figures(self, place: Place) -> Mapping[str, float]:
        """See System. A checkout from before there were figures has none."""
        return cast(Mapping[str, float], self._status(place).get("figures", {}))

    def _status(self, place: Place) -> Mapping[str, object]:
        return cast(Mapping[str, object], ask(place.client, "/-/status"))


class Stream(Raftexample):
    """The same node, asked by way of `--stream-port`."""

    requests: Requests = StreamRequests()

    def command(self, place: Place) -> Command:
        """See System."""
        usual = super().command(place)
        return Command((*usual.arguments, "--stream-port", str(place.stream[1])), usual.environment)
