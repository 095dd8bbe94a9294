"""A model of a disk that may lose unsynced data in a power failure.

    File, Disk      track a process's file operations in order
    Cut             one crash point: the durable contents, and the changes not yet synced
    Cut.tree        the files that result if given changes, or sectors of them, reached the disk

What a power failure may do:

- Each unsynced write is missing, present or torn: its 512-byte sectors reach the disk in any order, with the content of
  the page cache.
- A file grows with the writes that reach the disk, and gaps between them read as zeros. A truncation may be lost, and
  later writes beyond the truncated end are then lost too.
- Directory entries are independent of file contents. Until the directory is synced, creations, renames and removals
  reach the disk in any order, each atomically. Syncing a file does not sync its directory entry.
- After a failed sync, the page cache treats the data as written, so later syncs skip it unless the process rewrites it.
  After a failed sync of a directory, its entries are still not durable.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path, PurePosixPath
from typing import Final

SECTOR: Final = 512
ROOT: Final = 0
"""The number of the root directory, whose own directory entry is always durable."""

Name = tuple[int, str]
"""A directory entry: the directory's number and a name in it."""
Tree = dict[str, bytes | None]
"""Maps each path to the file's contents, or to None for a directory. Parents come first."""


@dataclass(frozen=True, slots=True)
class Change:
    """A file operation that is not yet part of the durable contents. `number` is its sequence number."""

    number: int
    text: str
    """A description of the change for failure reports."""
    start: int = 0
    data: bytes = b""
    """The page cache's sectors from `start` on, after the write. The last may be cut short by the end of the file."""
    size: int | None = None
    """The new file size if the change is a resize; otherwise None."""
    names: tuple[tuple[Name, int | None], ...] = ()
    """Each changed directory entry with its file number; None means removed."""
    is_certain: bool = False
    """True if the change is synced but follows an unsynced one, so it cannot be merged into the durable contents
    yet.
    """
    is_lost: bool = False
    """True if a sync of this change failed. No later sync makes it durable."""

    @property
    def sectors(self) -> int:
        """The number of sectors that can reach the disk independently; at least 1."""
        return max(1, -(-len(self.data) // SECTOR))

    @property
    def whole(self) -> int:
        """The mask of all sectors."""
        return (1 << self.sectors) - 1

    def masks(self) -> list[int]:
        """Return masks of the sectors that may reach the disk: none, all, then every subset if few, else typical
        ones.
        """
        whole = self.whole
        if self.sectors <= 3:
            return [0, whole, *range(1, whole)]
        half = (1 << self.sectors // 2) - 1
        return [0, whole, half, whole & ~half, 1, whole & ~1, whole >> 1, whole & ~(whole >> 1)]


class File:
    """A file: its durable content, its content in the page cache, and the changes between them."""

    def __init__(self, content: bytes = b"") -> None:
        """Create a file whose initial `content` is durable."""
        self.certain = content
        self.cached = bytearray(content)
        self.changes: tuple[Change, ...] = ()
        self.has_news = True
        """True if the file's size or blocks may have changed since its last sync, so that a journal must record it."""
        self._has_holes = False

    def write(self, number: int, text: str, offset: int, data: bytes) -> None:
        self.has_news |= self._has_holes or offset + len(data) > len(self.cached)
        if offset > len(self.cached):
            self.cached.extend(bytes(offset - len(self.cached)))
        self.cached[offset : offset + len(data)] = data
        start = offset // SECTOR * SECTOR
        end = -(-(offset + len(data)) // SECTOR) * SECTOR
        self.changes = (*self.changes, Change(number, text, start, bytes(self.cached[start:end])))

    def resize(self, number: int, text: str, size: int) -> None:
        """Truncate the file, or extend it with zeros."""
        self.has_news = True
        self._has_holes |= size > len(self.cached)
        self.changes = (*self.changes, Change(number, text, size=size))
        del self.cached[size:]
        self.cached.extend(bytes(size - len(self.cached)))

    def sync(self) -> None:
        """Make all changes durable, except those whose earlier sync failed."""
        if not any(change.is_lost for change in self.changes):
            self.certain, self.changes = bytes(self.cached), ()
            return
        self.changes = tuple(change if change.is_lost else replace(change, is_certain=True) for change in self.changes)

    def fail_sync(self) -> None:
        """Mark unsynced writes as possibly lost and never retried. Size changes are journaled, so they stay pending."""
        self.changes = tuple(
            change if change.is_certain or change.size is not None else replace(change, is_lost=True)
            for change in self.changes
        )

    def sync_last(self, *, fails: bool) -> None:
        """Sync only the last write, as O_DSYNC does."""
        *before, last = self.changes
        if fails:
            self.changes = (*before, replace(last, is_lost=True))
        elif not before:
            self.sync()
        else:  # the current file size becomes durable with the write
            sizes = (change if change.size is None else replace(change, is_certain=True) for change in before)
            self.changes = (*sizes, replace(last, is_certain=True))


@dataclass(frozen=True, slots=True)
class Cut:
    """The state of the disk at a point where the power may fail."""

    names: Mapping[Name, int]
    name_changes: tuple[Change, ...]
    files: Mapping[int, tuple[bytes, tuple[Change, ...]]]
    directories: frozenset[int]
    has_journal: bool = False

    def pending(self) -> list[Change]:
        """Return the changes that may be lost, in order, omitting those to files without a directory entry."""
        named = set(self.names.values())
        named.update(file for change in self.name_changes for _, file in change.names if file is not None)
        found = [
            change for file in named & self.files.keys() for change in self.files[file][1] if not change.is_certain
        ]
        return sorted([*found, *self.name_changes], key=lambda change: change.number)

    def tree(self, arrived: Mapping[int, int]) -> Tree:
        """Return the files after a crash. `arrived` maps change numbers to masks of the sectors that reached the
        disk.
        """
        names = dict(self.names)
        for change in self.name_changes:
            if arrived.get(change.number):
                _apply(change, names)
            elif self.has_journal:
                break
        inside: dict[int, list[tuple[str, int]]] = {}
        for (directory, text), file in sorted(names.items()):
            inside.setdefault(directory, []).append((text, file))
        tree: Tree = {}
        todo = [("", ROOT)]
        while todo:
            path, directory = todo.pop()
            for text, file in inside.get(directory, ()):
                if file in self.directories:
                    tree[f"{path}{text}"] = None
                    todo.append((f"{path}{text}/", file))
                else:
                    tree[f"{path}{text}"] = _content(*self.files[file], arrived)
        return tree


def _content(certain: bytes, changes: Sequence[Change], arrived: Mapping[int, int]) -> bytes:
    """Return a file's contents: `certain` plus the sectors of `changes` that reached the disk."""
    if not any(change.is_certain or arrived.get(change.number) for change in changes):
        return certain
    content = bytearray(certain)
    end: int | None = None
    """The size set by a lost truncation, or None. Later writes beyond that size are lost too."""
    for change in changes:
        mask = change.whole if change.is_certain else arrived.get(change.number, 0)
        if change.size is not None:
            if mask:
                del content[change.size :]
                content.extend(bytes(change.size - len(content)))
                end = None
            elif change.size < len(content):
                end = change.size if end is None else min(end, change.size)
            continue
        for start, stop in _runs(mask):
            begin = change.start + start * SECTOR
            part = change.data[start * SECTOR : stop * SECTOR]
            if end is not None:
                part = part[: max(0, end - begin)]
            if part:
                content.extend(bytes(max(0, begin - len(content))))
                content[begin : begin + len(part)] = part
    return bytes(content)


def _runs(mask: int) -> Iterator[tuple[int, int]]:
    """Yield the range [start, stop) of each run of set bits in `mask`."""
    position = 0
    while mask:
        skipped = (mask & -mask).bit_length() - 1
        mask >>= skipped
        length = (~mask & (mask + 1)).bit_length() - 1
        yield position + skipped, position + skipped + length
        mask >>= length
        position += skipped + length


@dataclass(slots=True)
class Disk:
    """The files under one directory. `numbers` maps each inode to a file number that, unlike an inode, is never
    reused.
    """

    root: str
    has_journal: bool = False
    """If True, directory changes reach the disk in order, and a sync that commits the journal makes earlier ones
    durable. This holds for ext4 and XFS, but not for all file systems.
    """
    names: dict[Name, int] = field(default_factory=dict)
    """The directory entries in the page cache. `certain_names` has the durable ones."""
    certain_names: dict[Name, int] = field(default_factory=dict)
    name_changes: tuple[Change, ...] = ()
    files: dict[int, File] = field(default_factory=dict)
    directories: set[int] = field(default_factory=lambda: {ROOT})
    numbers: dict[int, int] = field(default_factory=dict)
    fresh: Iterator[int] = field(default_factory=lambda: count(ROOT + 1))

    @classmethod
    def found(cls, root: Path, *, has_journal: bool = False) -> Disk:
        """Return a disk on which the current contents of `root` are durable."""
        disk = cls(str(root), has_journal, numbers={root.stat().st_ino: ROOT})
        for path in sorted(root.rglob("*")):
            disk.create(0, "", str(path), path.stat().st_ino, is_directory=path.is_dir())
            if path.is_file():
                disk.files[disk.numbers[path.stat().st_ino]] = File(path.read_bytes())
        disk.certain_names, disk.name_changes = dict(disk.names), ()
        return disk

    def cut(self) -> Cut:
        """Return the current state of the disk as a crash point."""
        files = {number: (file.certain, file.changes) for number, file in self.files.items()}
        return Cut(dict(self.certain_names), self.name_changes, files, frozenset(self.directories), self.has_journal)

    def name(self, path: str) -> Name:
        """Return the number of the directory that contains `path`, and the last component of `path`."""
        parts = PurePosixPath(os.path.relpath(path, self.root)).parts
        directory = ROOT
        for part in parts[:-1]:
            directory = self.names[directory, part]
        return directory, parts[-1]

    def file(self, inode: int) -> File | None:
        """Return the file with this inode; None if it is a directory or never had a name."""
        return self.files.get(self.numbers.get(inode, -1))

    def create(self, number: int, text: str, path: str, inode: int, *, is_directory: bool) -> None:
        file = self.numbers[inode] = next(self.fresh)
        if is_directory:
            self.directories.add(file)
        else:
            self.files[file] = File()
        self._rename(number, text, ((self.name(path), file),))

    def link(self, number: int, text: str, path: str, other: str) -> None:
        """Add the hard link `other` to the file at `path`."""
        self._rename(number, text, ((self.name(other), self.names[self.name(path)]),))

    def rename(self, number: int, text: str, path: str, other: str) -> None:
        """Rename `path` to `other`, replacing any file there."""
        name = self.name(path)
        self._rename(number, text, ((self.name(other), self.names[name]), (name, None)))

    def unlink(self, number: int, text: str, path: str) -> None:
        self._rename(number, text, ((self.name(path), None),))

    def sync_names(self, inode: int, *, of_data: bool = False) -> None:
        """Apply a sync of `inode` to directory entries: if it is a directory, its entries become durable.

        With a journal, any sync makes all entries durable. The exception is an fdatasync (`of_data`) of a file that was
        only overwritten in place, which does not commit the journal.
        """
        if self.has_journal:
            file = self.file(inode)
            if not of_data or file is None or file.has_news:
                self.certain_names, self.name_changes = dict(self.names), ()
            if file is not None:
                file.has_news = False
            return
        directory = self.numbers.get(inode)
        rest: list[Change] = []
        for change in self.name_changes:
            if change.names[0][0][0] == directory:
                _apply(change, self.certain_names)
                rest = list(_without_names_of(change, rest))
            else:
                rest.append(change)
        self.name_changes = tuple(rest)

    def sync_everything(self) -> None:
        for file in self.files.values():
            file.sync()
        self.certain_names, self.name_changes = dict(self.names), ()

    def _rename(self, number: int, text: str, names: tuple[tuple[Name, int | None], ...]) -> None:
        change = Change(number, text, names=names)
        _apply(change, self.names)
        self.name_changes = (*self.name_changes, change)


def _apply(change: Change, names: dict[Name, int]) -> None:
    for name, file in change.names:
        if file is None:
            names.pop(name, None)
        else:
            names[name] = file


def _without_names_of(durable: Change, earlier: Sequence[Change]) -> Iterator[Change]:
    """Yield what is left of `earlier` changes once `durable` has settled its entries, perhaps in two directories."""
    settled = dict(durable.names)
    for change in earlier:
        if names := tuple((name, file) for name, file in change.names if name not in settled):
            yield replace(change, names=names)


def write_tree(tree: Tree, target: Path) -> None:
    """Create the new directory `target`, and write the files of `tree` into it."""
    target.mkdir()
    for path, content in tree.items():
        if content is None:
            (target / path).mkdir()
        else:
            (target / path).write_bytes(content)


def read_tree(source: Path) -> Tree:
    found = sorted(source.rglob("*"))
    return {str(path.relative_to(source)): None if path.is_dir() else path.read_bytes() for path in found}
