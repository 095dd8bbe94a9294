"""Backup archives: a snapshot packed into one plain tar file.

    backup.json        the cluster and the group
    manifest.json      the snapshot's manifest (`manifest`)
    host, machine/...  the snapshot's files

Everything is verified on reading. Names in the archive are never used as paths to unpack to.
"""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import blake2b
from typing import IO, Any, Final

from pyraft.host.snapshots.manifest import BLOCK_BYTES, MANIFEST_BYTES, Manifest
from pyraft.host.snapshots.store import MANIFEST_FILE, SnapshotReader

_ABOUT_FILE: Final = "backup.json"
_ABOUT_BYTES: Final = 4096
_VERSION: Final = 1
_EXTENSION_BYTES: Final = 16 << 10
_FILE_TYPES: Final = (tarfile.REGTYPE, tarfile.AREGTYPE)
_MALFORMED: Final = (tarfile.TarError, ValueError, OverflowError, RecursionError)


class ArchiveError(Exception):
    """The file is damaged or is not a backup archive. Use another backup."""


@dataclass(frozen=True, slots=True)
class About:
    """The cluster and the group that an archive was made from."""

    cluster: str
    group: str


def pack(reader: SnapshotReader, about: About) -> Iterator[bytes]:
    """Yield an archive, in pieces of about 1 MiB. Raises SnapshotDamagedError."""
    text = json.dumps({"version": _VERSION, "cluster": about.cluster, "group": about.group}, indent=1)
    yield from _member(_ABOUT_FILE, [text.encode()], len(text.encode()))
    manifest = reader.manifest.encode()
    yield from _member(MANIFEST_FILE, [manifest], len(manifest))
    for file in reader.manifest.files:
        yield from _member(file.name, reader.blocks(file), file.size)
    yield bytes(2 * tarfile.BLOCKSIZE)


def _member(name: str, pieces: Iterator[bytes] | list[bytes], size: int) -> Iterator[bytes]:
    info = tarfile.TarInfo(name)
    info.size = size
    info.mode = 0o600
    yield info.tobuf(tarfile.GNU_FORMAT)
    yield from pieces
    if padding := -size % tarfile.BLOCKSIZE:
        yield bytes(padding)


class _Header(tarfile.TarInfo):
    """Rejects unexpected tar headers before tarfile reads an arbitrarily large extended header into memory."""

    def _proc_member(self, tar: tarfile.TarFile) -> tarfile.TarInfo:  # a hook that tarfile lets subclasses override
        is_extension = self.type in (tarfile.GNUTYPE_LONGNAME, tarfile.XHDTYPE, tarfile.XGLTYPE)
        if not (0 <= self.size <= _EXTENSION_BYTES if is_extension else self.type in _FILE_TYPES):
            raise tarfile.ReadError(f"{self.name!a} is not a regular file")
        return super()._proc_member(tar)  # type: ignore[misc, no-any-return]


class Archive:
    """Reads a backup archive sequentially, in a single pass."""

    def __init__(self, source: IO[bytes]) -> None:
        """Read the archive's origin and manifest. Raises ArchiveError or OSError."""
        try:
            self._tar = tarfile.open(fileobj=source, mode="r|", tarinfo=_Header)  # noqa: SIM115 (the caller closes)
            about = json.loads(self._next(_ABOUT_FILE, _ABOUT_BYTES).read())
            if about["version"] != _VERSION:
                raise ArchiveError(f"it has version {str(about['version'])[:20]}; this host reads {_VERSION}")
            self.about = About(str(about["cluster"]), str(about["group"]))
            self.manifest = Manifest.decode(self._next(MANIFEST_FILE, MANIFEST_BYTES).read())
        except (*_MALFORMED, KeyError, TypeError) as error:
            raise ArchiveError(
                f"expected a backup of a group, got something else: {error}. (A file of `raftexample ctl backup` has "
                "another format: `raftexample restore` reads it.)"
            ) from None

    def blocks(self) -> Iterator[tuple[int, bytes]]:
        """Yield the blocks of all files, numbered as in `manifest.Blocks`. Raises ArchiveError, OSError."""
        number = 0
        for file in self.manifest.files:
            digest = blake2b(digest_size=16)
            source = self._next(file.name, file.size)
            for block in range(file.block_count):
                data = _read(source, file.block_size(block))
                digest.update(data)
                yield number, data
                number += 1
            if digest.hexdigest() != file.digest:
                raise ArchiveError(f"{file.name} is damaged: its digest is not that of the manifest")

    def _next(self, name: str, most: int) -> IO[bytes]:
        try:
            info = self._tar.next()
            file: Any = None if info is None or info.issparse() else self._tar.extractfile(info)
        except _MALFORMED as error:
            raise ArchiveError(f"it is damaged: {error}") from None
        if info is None or file is None or info.name != name or not 0 <= info.size <= most:
            raise ArchiveError(
                f"expected the file {name} of at most {most} bytes, got {info.name if info else 'the end'}"
            )
        return file  # type: ignore[no-any-return]


def _read(source: IO[bytes], size: int) -> bytes:
    assert size <= BLOCK_BYTES
    try:
        data = source.read(size)
    except tarfile.TarError as error:
        raise ArchiveError(f"it is damaged: {error}") from None
    if len(data) != size:
        raise ArchiveError("it is cut short")
    return data
