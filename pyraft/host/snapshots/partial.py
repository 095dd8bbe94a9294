"""Partial: a snapshot that is arriving, block by block."""

from __future__ import annotations

from contextlib import suppress
from typing import Protocol

from pyraft.disk.files import Files
from pyraft.host.snapshots.file_writer import SYNC_BLOCKS
from pyraft.host.snapshots.manifest import BLOCK_BYTES, Blocks, File, Manifest
from pyraft.util.checksum import crc32
from raftpb import Snapshot


class OwningStore(Protocol):
    """The methods of `SnapshotStore` that a `Partial` needs."""

    def complete(self, group: int, directory: str, manifest: Manifest) -> Snapshot:
        """Turn a directory of synced files into a complete snapshot."""
        ...

    def note_arrived(self, directory: str, size: int) -> None:
        """Reduce the space reserved for `directory` by the `size` bytes that have arrived."""
        ...

    def end_writing(self, directory: str) -> None:
        """Unregister a writer of `directory`."""
        ...


class Partial:
    """A partly received snapshot, which accepts its missing blocks."""

    def __init__(self, store: OwningStore, files: Files, directory: str, final: str, manifest: Manifest) -> None:
        """Use `SnapshotStore.receive`."""
        self.manifest = manifest
        self._store = store
        self._files = files
        self._directory = directory
        self._group = int(final.partition("/")[0])
        self._is_open = True
        self._blocks = Blocks(manifest)
        for file in manifest.files:
            with suppress(FileNotFoundError):
                if files.size(f"{directory}/{file.name}") > file.size:  # damaged
                    files.create(f"{directory}/{file.name}")
        self.missing = {number for number, file, block in self._blocks.all() if not self._is_there(file, block)}
        """The numbers of the blocks that are still to come."""

    @property
    def missing_bytes(self) -> int:
        """The bytes that are still to come."""
        return sum(file.block_size(block) for file, block in map(self._blocks.find, self.missing))

    def _is_there(self, file: File, block: int) -> bool:
        size = file.block_size(block)
        try:
            data = self._files.read(f"{self._directory}/{file.name}", block * BLOCK_BYTES, size)
        except OSError:
            return False
        return len(data) == size and crc32(data) == file.check(block)

    def size(self, number: int) -> int:
        """Return the length of a block. Raises ValueError if there is none of that number."""
        file, block = self._blocks.find(number)
        return file.block_size(block)

    def put(self, number: int, data: bytes) -> None:
        """Write a received block. Raises ValueError if it does not match the manifest, and OSError."""
        file, block = self._blocks.find(number)
        if len(data) != file.block_size(block) or crc32(data) != file.check(block):
            raise ValueError(f"expected block {number} as in the manifest, got another")
        path = f"{self._directory}/{file.name}"
        self._files.write(path, block * BLOCK_BYTES, data)
        if number in self.missing:
            self.missing.discard(number)
            self._store.note_arrived(self._directory, len(data))
        if (number + 1) % SYNC_BLOCKS == 0:
            self._sync(path)

    def _sync(self, path: str) -> None:
        """Fsync a file. On failure, delete all received data: reads could still return the unwritten bytes from the OS
        cache, and the next fsync would succeed.
        """
        try:
            self._files.sync(path)
        except OSError:
            self._files.remove(self._directory)
            raise

    def finish(self) -> Snapshot:
        """Complete the snapshot durably, and return the `Snapshot` to record in the log.

        Raises ValueError if blocks are missing, and OSError.
        """
        if self.missing:
            raise ValueError(f"expected all blocks, {len(self.missing)} are missing")
        for file in self.manifest.files:
            path = f"{self._directory}/{file.name}"
            if not file.size:
                self._files.create(path)
            self._sync(path)
        snapshot = self._store.complete(self._group, self._directory, self.manifest)
        self.close()
        return snapshot

    def close(self) -> None:
        """Release the directory, so that another transfer can resume it or cleanup can remove it."""
        if self._is_open:
            self._is_open = False
            self._store.end_writing(self._directory)
