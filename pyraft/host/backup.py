"""Backup: a group's state in a file, and a new cluster that begins with it.

    Group.backup()     a running node   ─> archive
    save               a running node   ─> archive in a file
    verify             archive          ─> what is in it, or what is wrong with it
    restore            archive          ─> the data directory of a founder of a new cluster

Every founder is restored from the same archive with the same list. They begin with equal logs: one snapshot, whose
members they are. The new cluster has an id of its own, so nodes of the old one and of the new refuse each other.

Source: etcdctl snapshot restore.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing, closing
from dataclasses import dataclass, replace
from hashlib import blake2b
from pathlib import Path
from typing import BinaryIO, TypeVar

from pyraft.host.group import Group
from pyraft.host.identity import cluster_id, founding_number, group_number, normalize_address
from pyraft.host.log.directory import DATA, DataDirectoryError, holds_data, kind_of, sync_directory
from pyraft.host.log.interface import GroupRecord, NodesRecord, Write
from pyraft.host.log.kinds import find_kind
from pyraft.host.log.offline import describe
from pyraft.host.membership import Members
from pyraft.host.net.nodes import table_replacing
from pyraft.host.options import HostOptions
from pyraft.host.snapshots.archive import Archive, ArchiveError
from pyraft.host.snapshots.manifest import Manifest
from pyraft.host.snapshots.store import SnapshotStore, snapshots_in
from pyraft.user_input import StrPath, as_path
from raftpb import ConfState, HardState, Snapshot, SnapshotMetadata

__all__ = ["ArchiveError", "Backup", "restore", "save", "save_archive", "verify"]

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Backup:
    """A group's state in an archive. `size`: bytes."""

    cluster: str
    group: str
    index: int
    term: int
    size: int
    voters: tuple[int, ...]
    """Those of the old cluster."""


async def save(group: Group, path: StrPath, *, max_age: float = 0.0) -> None:
    """Write `group.backup(max_age=max_age)` to a file. The file gets its name when it is complete and synced, so a
    failure leaves an earlier backup of that name as it was. Raises as `Group.backup`.
    """
    await _save(group.backup(max_age=max_age), as_path(path), lambda _: None)


async def save_archive(pieces: AsyncGenerator[bytes, None], path: StrPath) -> Backup:
    """As `save`, for an archive that comes from elsewhere. It is verified before it gets its name; return what is in
    it. Raises ArchiveError, OSError.
    """
    return await _save(pieces, as_path(path), verify)


async def _save(pieces: AsyncGenerator[bytes, None], path: Path, check: Callable[[Path], T]) -> T:
    descriptor, unfinished = tempfile.mkstemp(prefix=f"{path.name}.", suffix=".part", dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            await _write(pieces, file)
        checked = await asyncio.to_thread(check, Path(unfinished))
        await asyncio.to_thread(sync_directory, Path(unfinished))  # which does the same for a file
        Path(unfinished).replace(path)
    finally:
        Path(unfinished).unlink(missing_ok=True)
    await asyncio.to_thread(sync_directory, path.parent)
    return checked


async def _write(pieces: AsyncGenerator[bytes, None], file: BinaryIO) -> None:
    async with aclosing(pieces):
        async for piece in pieces:
            await asyncio.to_thread(file.write, piece)


def verify(path: StrPath) -> Backup:
    """Read and check all of an archive; return what is in it. Raises ArchiveError, OSError."""
    with as_path(path).open("rb") as file:
        archive = Archive(file)
        for _ in archive.blocks():
            pass
    return _describe(archive)


def restore(
    path: StrPath, directory: StrPath, *, cluster: str, node: int, founders: Mapping[int, str], log: str = "sqlite"
) -> Backup:
    """Make `directory` that of `node`, a founder of a new cluster that begins with the state in an archive.

    `founders`: the addresses of all of them, by id. `log`: its kind, as in `HostOptions.log`. Then
    start each as a founder, with its directory and the same list. If it is interrupted, call it again.
    Raises ArchiveError, OSError; ValueError for founders that cannot be; DataDirectoryError if the directory is in use.
    """
    path, directory = as_path(path), as_path(directory, "directory")
    addresses = {id: normalize_address(address) for id, address in sorted(founders.items())}
    if node not in addresses:
        raise ValueError(f"node {node} is not among the founders {sorted(addresses)}")
    HostOptions(cluster=cluster, node=node, founders=addresses, log=log)  # raises for what no node could start with
    _check_unused(directory)
    if path.is_file():  # a pipe can be read only once
        verify(path)
    with path.open("rb") as file:
        archive = Archive(file)
        manifest = _with_members(archive.manifest, addresses)
        digest = manifest.reference().digest
        founded = blake2b(cluster_id(cluster, addresses).encode() + digest, digest_size=16).hexdigest()
        group = archive.about.group
        with closing(find_kind(log).open(directory, cluster=cluster, cluster_id=founded, node=node)) as store:
            if store.groups:
                raise _used(directory)
            snapshot = _unpack(archive, manifest, group_number(group), snapshots_in(directory))
            number, founding = group_number(group), founding_number(founded, group, addresses)
            state = HardState(snapshot.metadata.term, 0, snapshot.metadata.index)
            write = Write(number, hard_state=state, snapshot=snapshot)
            store.commit(
                [GroupRecord(number, group, founding), write, NodesRecord(table_replacing(cluster, addresses))]
            )
    return _describe(archive)


def _check_unused(directory: Path) -> None:
    """Raise DataDirectoryError if `directory` has a group; opening its log would count as a start of its node."""
    kind = kind_of(directory)
    if kind and holds_data(directory / DATA[kind]):
        try:
            groups = describe(directory).groups
        except DataDirectoryError:  # perhaps the log of an attempt that was interrupted: opening it decides
            return
        if groups:
            raise _used(directory)


def _used(directory: Path) -> DataDirectoryError:
    return DataDirectoryError(directory, "holds groups already", "Choose an empty directory")


def _with_members(manifest: Manifest, addresses: Mapping[int, str]) -> Manifest:
    """Return the manifest of the same state, with the founders of the new cluster as its members."""
    conf_state = ConfState(voters=sorted(addresses))
    members = Members(conf_state, addresses, version=manifest.members.version + 1)
    metadata = SnapshotMetadata(conf_state, manifest.metadata.index, manifest.metadata.term)
    return replace(manifest, metadata=metadata, members=members)


def _unpack(archive: Archive, manifest: Manifest, group: int, store: SnapshotStore) -> Snapshot:
    partial = store.receive(group, manifest)
    try:
        for number, data in archive.blocks():
            partial.put(number, data)
        return partial.finish()
    except ValueError as error:
        raise ArchiveError(f"it is damaged: {error}") from None
    finally:
        partial.close()


def _describe(archive: Archive) -> Backup:
    metadata = archive.manifest.metadata
    about = archive.about
    voters = metadata.conf_state.voters
    return Backup(about.cluster, about.group, metadata.index, metadata.term, archive.manifest.size, voters)
