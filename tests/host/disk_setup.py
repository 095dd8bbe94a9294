"""What the tests of log stores have in common: stores of each kind, small logs, and what is found of them."""

import asyncio
import shutil
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import closing, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import TypeVar

from pyraft import WritableStorage
from pyraft.disk.interface import GroupRecord, LogStore, Write
from pyraft.disk.sqlite import SqliteLog, open_sqlite
from pyraft.host.log.memory import MemoryLog
from pyraft.host.log.segments.store import SegmentLog, open_segments
from pyraft.host.log.writer import LogWriter
from raftpb.enums import EntryType
from raftpb.message import ConfState, Entry, HardState, Snapshot, SnapshotMetadata

T = TypeVar("T")

CONF = ConfState([1, 2, 3], [4])
DIRECTORY = 1234


def draw(bits: int) -> int:
    """Chance, for tests."""
    assert bits == 62
    return DIRECTORY - 1


def open_log(directory: Path, *, cluster: str = "cluster", cluster_id: str = "id", node: int = 1) -> SqliteLog:
    return open_sqlite(directory, cluster=cluster, cluster_id=cluster_id, node=node, random=draw)


class Place(ABC):
    """Where a node keeps its log."""

    @abstractmethod
    def open(self, cluster_id: str = "id") -> LogStore:
        """As a process that starts."""

    @abstractmethod
    def kill(self, home: Path) -> "Place":
        """The place as a process leaves it that is killed now; `home` has space for it."""


class SqlitePlace(Place):
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def open(self, cluster_id: str = "id") -> SqliteLog:
        return open_log(self.directory, cluster_id=cluster_id)

    def kill(self, home: Path) -> Place:
        return SqlitePlace(killed(self.directory, home / "killed"))


class SegmentsPlace(Place):
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def open(self, cluster_id: str = "id") -> SegmentLog:
        return open_segments(self.directory, cluster="cluster", cluster_id=cluster_id, node=1, random=draw)

    def kill(self, home: Path) -> Place:
        return SegmentsPlace(killed(self.directory, home / "killed"))


class RocksPlace(Place):
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def open(self, cluster_id: str = "id") -> LogStore:
        from pyraft.host.log.rocksdb import open_rocksdb

        return open_rocksdb(self.directory, cluster="cluster", cluster_id=cluster_id, node=1, random=draw)

    def kill(self, home: Path) -> Place:
        return RocksPlace(killed(self.directory, home / "killed"))


class MemoryPlace(Place):
    def __init__(self, directory: Path) -> None:
        self.store: MemoryLog | None = None

    def open(self, cluster_id: str = "id") -> MemoryLog:
        if self.store is None:
            self.store = MemoryLog(cluster="cluster", cluster_id=cluster_id, node=1, random=draw)
        else:
            self.store.reopen()
        return self.store

    def kill(self, home: Path) -> Place:
        return self


PLACES: dict[str, Callable[[Path], Place]] = {
    "sqlite": SqlitePlace,
    "memory": MemoryPlace,
    "segments": SegmentsPlace,
    **({"rocksdb": RocksPlace} if find_spec("rocksdict") else {}),
}
"""RocksDB is an extra: without it, its tests are not there."""


@contextmanager
def scratch() -> Iterator[Path]:
    """A directory in memory where there is one: how long a sync takes is not what is tested here."""
    memory = Path("/dev/shm")
    with tempfile.TemporaryDirectory(dir=memory if memory.is_dir() else None) as home:
        yield Path(home)


def complete(work: Coroutine[None, None, T]) -> T:
    """Run to the end; a write that never returns fails the test instead of holding it up."""
    return asyncio.run(asyncio.wait_for(work, timeout=60))


def entries(first: int, last: int, term: int = 1, size: int = 10) -> list[Entry]:
    return [Entry(EntryType.EntryNormal, term, index, b"%d." % index * size) for index in range(first, last + 1)]


def snapshot(index: int, term: int = 1, data: bytes = b"state") -> Snapshot:
    return Snapshot(data, SnapshotMetadata(CONF, index, term))


def group(id: int) -> GroupRecord:
    return GroupRecord(id, f"group {id}", founding=7)


def view(storage: WritableStorage) -> tuple[object, ...]:
    """All that a log shows."""
    first, last = storage.first_index(), storage.last_index()
    held = storage.entries(first, last + 1, 1 << 60) if first <= last else []
    return first, last, storage.term(first - 1), held, storage.initial_state(), storage.snapshot()


def contents(store: LogStore) -> dict[int, tuple[object, ...]]:
    """What each group's log holds."""
    return {id: view(store.load(id)) for id, record in store.groups.items() if not record.is_destroyed}


def write_all(store: LogStore, writes: Iterable[Write]) -> None:
    """Commit one after the other; the groups are recorded first."""
    for write in writes:
        if write.group not in store.groups:
            store.commit([group(write.group)])
        store.commit([write])


def write_and_close(directory: Path, writes: Iterable[Write]) -> None:
    with closing(open_log(directory)) as store:
        write_all(store, writes)


async def start(place: Place, *groups: int) -> LogWriter:
    """Open the log of a node that takes part in `groups`."""
    log = LogWriter(place.open())
    for id in groups:
        await log.write(group(id))
    return log


def reopened(place: Place | Path) -> dict[int, tuple[object, ...]]:
    """What each group's log holds, read as a new process would."""
    with closing((SqlitePlace(place) if isinstance(place, Path) else place).open()) as store:
        return contents(store)


def killed(directory: Path, target: Path) -> Path:
    """The files as a process leaves them that is killed now."""
    shutil.copytree(directory, target)
    return target


LOG = Write(1, entries(1, 10, term=2), HardState(3, 2, 5))
