"""What is compared with what, and the least ratio of requests a second that the project aims at."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Load:
    """One kind of request to one side, by so many clients."""

    side: str
    kind: str
    clients: int
    value_bytes: int = 128


@dataclass(frozen=True)
class Row:
    """Two loads, and the target for ours divided by theirs."""

    ours: Load
    theirs: Load
    least: float

    @property
    def label(self) -> str:
        """Its name in tables."""
        size = "" if self.ours.value_bytes == Load.value_bytes else f" of {self.ours.value_bytes // 1024} KiB"
        return f"{self.ours.side} / {self.theirs.side}: {self.ours.kind} {self.ours.clients:,}{size}"


def _rows(ours: str, theirs: str, kind: str, targets: dict[int, float], size: int = Load.value_bytes) -> list[Row]:
    return [Row(Load(ours, kind, count, size), Load(theirs, kind, count, size), at) for count, at in targets.items()]


ROWS: Final = (
    *_rows("raftexample", "etcd", "put", {1: 1.0, 16: 1.3, 64: 1.3, 256: 1.2}),
    *_rows("raftexample", "etcd", "get", {1: 1.32, 64: 1.46}),
    *_rows("raftexample", "etcd", "put", {16: 1.1}, size=64 * 1024),
    *_rows("host", "dragonboat", "propose", {1: 1.3, 16: 1.2, 256: 1.0, 1024: 0.8}),
    *_rows("host", "hashicorp", "propose", {1: 1.4, 16: 3.0, 256: 1.7, 1024: 1.2}),
    Row(Load("host", "propose_all", 1024), Load("dragonboat", "propose", 1024), 1.1),
)
