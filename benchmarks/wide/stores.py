"""One node of raftexample or of etcd, and the same requests to each. etcd is asked through its JSON gateway."""

from __future__ import annotations

import json
import sys
import time
from abc import ABC, abstractmethod
from base64 import b64encode
from collections.abc import Sequence
from contextlib import suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any, Final, NamedTuple

from benchmarks import builds
from benchmarks.wide.use import VALUE, Stopwatch, new_folder
from pyraft.processes import LOOPBACK, Child, Supervisor

RAFTEXAMPLE: Final = ("-m", "pyraft.examples.raftexample")
_START_SECONDS: Final = 60


class Request(NamedTuple):
    """An HTTP request."""

    method: str
    path: str
    body: bytes | None = None


class Store(Supervisor[Child], ABC):
    """A node with an empty directory, which runs from `serve` until it is closed."""

    def __init__(self) -> None:
        folder = new_folder()
        super().__init__({1: Child(log=folder / "log")})
        self.port, peer_port = self.nodes[1].reserve_port(), self.nodes[1].reserve_port()
        self.nodes[1].command = self._command(f"http://{LOOPBACK}:{peer_port}", str(folder / "data"))
        self._connection = HTTPConnection(LOOPBACK, self.port, timeout=60)

    def serve(self) -> None:
        """Start the node, and wait until it answers a read."""
        self.start(1)
        end = time.monotonic() + _START_SECONDS
        while time.monotonic() < end:
            self._connection.close()
            with suppress(OSError, HTTPException):
                self.ask(self.page("", 1))
                return
            self.check()
            time.sleep(0.02)
        raise TimeoutError(f"the store serves no read:\n{self.tail(1, 10)}")

    def close(self) -> None:
        """End the node."""
        self._connection.close()
        super().close()

    def stopwatch(self) -> Stopwatch:
        """Count the node's processor time from now on."""
        return Stopwatch([self.process(1).pid])

    def ask(self, request: Request) -> bytes:
        """Return the body of the answer. Raises ConnectionError if that is an error."""
        return _answer(self._connection, request).read()

    def follow(self, prefix: str) -> HTTPResponse:
        """Open a watch on a connection of its own, which the answer owns, and wait until it is established."""
        connection = HTTPConnection(LOOPBACK, self.port, timeout=60)
        answer = _answer(connection, self.watch(prefix), {"Connection": "close"})
        answer.readline()
        return answer

    @abstractmethod
    def _command(self, peer_url: str, directory: str) -> Sequence[str]: ...

    @abstractmethod
    def put(self, key: str, value: bytes = VALUE, lease: int = 0) -> Request:
        """Write a key."""

    @abstractmethod
    def put_all(self, keys: Sequence[str]) -> Request:
        """Write keys in one transaction."""

    @abstractmethod
    def get(self, key: str) -> Request:
        """Read a key."""

    @abstractmethod
    def page(self, prefix: str, limit: int) -> Request:
        """List the first keys with a prefix."""

    @abstractmethod
    def delete_prefix(self, prefix: str) -> Request:
        """Delete all keys with a prefix."""

    @abstractmethod
    def watch(self, prefix: str) -> Request:
        """Follow the changes below a prefix."""

    @abstractmethod
    def grant(self) -> int:
        """Grant a lease that outlasts the benchmark, and return its id."""

    @abstractmethod
    def renew(self, lease: int) -> Request:
        """Renew a lease."""

    @abstractmethod
    def revoke(self, lease: int) -> Request:
        """End a lease, and delete its keys."""

    @abstractmethod
    def report(self, name: str) -> Request:
        """Ask for the `status`, the `metrics`, or an `export` of all keys."""


def _answer(connection: HTTPConnection, request: Request, headers: dict[str, str] | None = None) -> HTTPResponse:
    connection.request(*request, headers=headers or {})
    answer = connection.getresponse()
    if answer.status >= 300:
        raise ConnectionError(f"{request.path}: {answer.status} {answer.read()[:200]!r}")
    return answer


class Raftexample(Store):
    """Our store."""

    def _command(self, peer_url: str, directory: str) -> Sequence[str]:
        return [sys.executable, *RAFTEXAMPLE, "--cluster", peer_url, "--port", str(self.port), "--data-dir", directory]

    def put(self, key: str, value: bytes = VALUE, lease: int = 0) -> Request:
        return Request("PUT", f"/{key}?lease={lease}" if lease else f"/{key}", value)

    def put_all(self, keys: Sequence[str]) -> Request:
        return self._transaction([{"put": key, "value": VALUE.decode()} for key in keys])

    def get(self, key: str) -> Request:
        return Request("GET", f"/{key}")

    def page(self, prefix: str, limit: int) -> Request:
        return Request("GET", f"/-/keys?prefix={prefix}&limit={limit}")

    def delete_prefix(self, prefix: str) -> Request:
        return self._transaction([{"delete_prefix": prefix}])

    def watch(self, prefix: str) -> Request:
        return Request("GET", f"/-/watch?prefix={prefix}")

    def grant(self) -> int:
        return int(json.loads(self.ask(Request("POST", "/-/leases?ttl=3600")))["lease"])

    def renew(self, lease: int) -> Request:
        return Request("POST", f"/-/leases/{lease}")

    def revoke(self, lease: int) -> Request:
        return Request("DELETE", f"/-/leases/{lease}")

    def report(self, name: str) -> Request:
        return Request("GET", f"/-/{name}")

    def _transaction(self, operations: list[dict[str, str]]) -> Request:
        return Request("POST", "/-/txn", json.dumps({"do": operations}).encode())


class Etcd(Store):
    """etcd with its defaults."""

    def _command(self, peer_url: str, directory: str) -> Sequence[str]:
        url = f"http://{LOOPBACK}:{self.port}"
        peers = [f"--{flag}={peer_url}" for flag in ("listen-peer-urls", "initial-advertise-peer-urls")]
        clients = [f"--{flag}={url}" for flag in ("listen-client-urls", "advertise-client-urls")]
        rest = [f"--initial-cluster=default={peer_url}", f"--data-dir={directory}"]
        return [str(builds.go_peer("etcd")), "server", *peers, *clients, *rest]

    def put(self, key: str, value: bytes = VALUE, lease: int = 0) -> Request:
        return _gateway("kv/put", key=key.encode(), value=value, lease=lease)

    def put_all(self, keys: Sequence[str]) -> Request:
        return _gateway("kv/txn", success=[{"request_put": {"key": key.encode(), "value": VALUE}} for key in keys])

    def get(self, key: str) -> Request:
        return _gateway("kv/range", key=key.encode())

    def page(self, prefix: str, limit: int) -> Request:
        return _gateway("kv/range", **_range(prefix), limit=limit)

    def delete_prefix(self, prefix: str) -> Request:
        return _gateway("kv/deleterange", **_range(prefix))

    def watch(self, prefix: str) -> Request:
        return _gateway("watch", create_request=_range(prefix))

    def grant(self) -> int:
        return int(json.loads(self.ask(_gateway("lease/grant", TTL=3600)))["ID"])

    def renew(self, lease: int) -> Request:
        return _gateway("lease/keepalive", ID=lease)

    def revoke(self, lease: int) -> Request:
        return _gateway("lease/revoke", ID=lease)

    def report(self, name: str) -> Request:
        if name == "metrics":
            return Request("GET", "/metrics")
        return _gateway("maintenance/status") if name == "status" else _gateway("kv/range", **_range(""))


def _range(prefix: str) -> dict[str, bytes]:
    return {"key": prefix.encode() or b"\0", "range_end": prefix.encode() + b"\xff"}


def _gateway(path: str, **fields: Any) -> Request:
    return Request("POST", f"/v3/{path}", json.dumps(fields, default=lambda data: b64encode(data).decode()).encode())
