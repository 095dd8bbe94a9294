"""Runs the commands `show`, `recover`, `readmit` and `restore` on virtual volumes.

These commands work on real directories. So a volume is written to one, the real command runs, and the directory is read
back as a new volume.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import cast
from unittest.mock import patch

from pyraft.disk.sqlite import open_sqlite
from pyraft.disk.transaction import CheckedStore
from pyraft.host import MemoryLog, backup, recovery, survivors
from pyraft.host.log.migration import _copy as copy_log
from pyraft.host.log.offline import changing
from pyraft.service import Settings
from rafttest.seeds import scratch
from rafttest.service.cluster import _Loop
from rafttest.virtual.disk import VirtualDisk
from rafttest.virtual.files import VirtualFiles


@dataclass(frozen=True, slots=True)
class Recovery:
    """The result of `recover`."""

    survivor: VirtualDisk
    """The volume that `show` selected, as it was before the recovery."""
    recovered: VirtualDisk
    committed: int
    """The last index that the survivor knew to be committed."""


def recover(loop: _Loop, volumes: Sequence[VirtualDisk]) -> Recovery | None:
    """Recover the most up-to-date of a cluster's stopped `volumes`. Return None if none has data."""
    with _workplace(loop) as home:
        paths = {_write(volume, home / str(number)): volume for number, volume in enumerate(volumes)}
        choices = survivors.compare(paths)
        if not choices:
            return None
        (choice,) = choices
        new_id = loop.random.randrange(10**8, 10**9) if choice.needs_new_id else None
        done = recovery.recover(choice.directory, new_id=new_id)
        committed = done[0].last - done[0].unsure if done else choice.last
        return Recovery(paths[choice.directory], _read(loop, choice.directory), committed)


def readmit(loop: _Loop, volume: VirtualDisk) -> VirtualDisk | None:
    """Return a stopped `volume` as `readmit` leaves it, or None if `show` names no recovery there."""
    with _workplace(loop) as home:
        directory = _write(volume, home / "old")
        if "has recovered" not in recovery.show(directory):
            return None
        recovery.readmit(directory)
        return _read(loop, directory)


def restore(loop: _Loop, archive: bytes, settings: Settings) -> VirtualDisk:
    """Restore the backup `archive` to a new volume for the replica with these `settings`, and return the volume."""
    with _workplace(loop) as home:
        path, directory = home / "backup", home / "restored"
        path.write_bytes(archive)
        backup.restore(
            path, directory, cluster=settings.cluster, node=settings.advertise, founders=settings.listed, log="sqlite"
        )
        return _read(loop, directory)


@contextmanager
def _workplace(loop: _Loop) -> Iterator[Path]:
    """Yield a temporary directory. During the block, the `secrets` module is seeded, so that runs repeat."""
    with scratch.directory("sim-host-") as home, patch("random._urandom", loop.random.randbytes):
        yield Path(home)


def _write(volume: VirtualDisk, directory: Path) -> Path:
    identity = volume.identity
    store = open_sqlite(directory, cluster=identity.cluster, cluster_id=identity.cluster_id, node=identity.node)
    with closing(store):
        copy_log(cast(CheckedStore, volume.copy()._store), store)
    for name in _files_below(volume.files, ""):
        path = directory / "snapshots" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(volume.files.read(name, 0, volume.files.size(name)))
    return directory


def _files_below(files: VirtualFiles, directory: str) -> Iterator[str]:
    for name in files.names(directory):
        path = f"{directory}/{name}".removeprefix("/")
        try:
            files.size(path)
        except FileNotFoundError:
            yield from _files_below(files, path)
        else:
            yield path


def _read(loop: _Loop, directory: Path) -> VirtualDisk:
    with changing(directory) as store:
        content = _in_memory(store)

    def make_log() -> MemoryLog:
        log = _in_memory(content)
        log.reopen()  # A virtual disk expects the store as a newly started process would find it.
        return log

    volume = VirtualDisk(content.identity.node, loop.random, loop.spend, make_log)
    for path in sorted((directory / "snapshots").rglob("*")):
        if path.is_file():
            name = path.relative_to(directory / "snapshots").as_posix()
            volume.files.write(name, 0, path.read_bytes())
            _sync_with_parents(volume.files, name)
    return volume


def _in_memory(store: CheckedStore) -> MemoryLog:
    identity = store.identity
    log = MemoryLog(cluster=identity.cluster, cluster_id=identity.cluster_id, node=identity.node)
    copy_log(store, log)
    return log


def _sync_with_parents(files: VirtualFiles, name: str) -> None:
    while name:
        files.sync(name)
        name = name.rpartition("/")[0]
    files.sync("")
