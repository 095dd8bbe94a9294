"""Records the file operations of a log store, and derives the points at which it could crash.

    Recorder ── live(life) ─> file of events ── replay ─> Disk, Promises ─> Moment, Moment, ...

There is a crash point (`Moment`) before each sync and at the end. That suffices: any files that a power failure could
leave at another time are also possible at one of these points, where the guarantees are at least as strong.
"""

from __future__ import annotations

import atexit
import os
import pickle
import shutil
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Final

from pyraft.disk.interface import GroupRecord, Record, Write
from rafttest.storage.as_log_store import NO_IDENTITY
from rafttest.storage.disk import ROOT, Cut, Disk, Tree, read_tree
from rafttest.storage.invariants import BrokenLawError
from rafttest.storage.life import Life, Mark, module_path, to_line
from rafttest.storage.promises import Promises

_EVENT: Final = struct.Struct("6Q")
_KINDS: Final = (
    "mark",
    "create",
    "mkdir",
    "write",
    "resize",
    "sync",
    "failed sync",
    "rename",
    "link",
    "unlink",
    "sync all",
    "synced write",
    "failed synced write",
)
KILL, SYNC, FULL = 1, 2, 3
"""The faults that `recorder.c` injects: process kill, failed sync, full disk."""


class RecordingError(Exception):
    """The store cannot be recorded: there is no compiler, or the recorder does not see its writes."""


@dataclass(frozen=True, slots=True)
class Moment:
    """A point at which the power may fail, with the guarantees that hold there and the events before it."""

    cut: Cut
    promises: Promises
    story: tuple[str, ...]
    life: int
    """The number of the process run, counted from 1."""


@dataclass(frozen=True, slots=True)
class Size:
    """The number of file changes and syncs in one process run. A fault can be injected at any of them."""

    changes: int = 1
    syncs: int = 1
    opening: int = 1
    """The number of file changes made while opening the store."""


class Recorder:
    """A helper process that forks the runs of a store. It preloads the library that records their file operations."""

    def __init__(self) -> None:
        """Compile the library and start the process. Raises RecordingError."""
        compiler = shutil.which("cc")
        is_64_bit_linux = sys.platform.startswith("linux") and sys.maxsize >= 1 << 32
        if compiler is None or not is_64_bit_linux:
            raise RecordingError("crash states need 64-bit Linux and a C compiler `cc`")
        self._home = tempfile.TemporaryDirectory(prefix="recorder-")
        library = Path(self._home.name, "recorder.so")
        source = Path(__file__).with_name("recorder.c")
        compiled = subprocess.run(
            [compiler, "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl", "-lpthread"],
            capture_output=True,
            text=True,
            check=False,
        )
        if compiled.returncode:
            raise RecordingError(f"the recorder does not compile here: {compiled.stderr.strip()}")
        self._process = subprocess.Popen(
            [sys.executable, "-c", "from rafttest.storage.life import main; main()"],
            env={**os.environ, "PYTHONPATH": os.pathsep.join(module_path()), "LD_PRELOAD": str(library)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        atexit.register(self.close)

    @staticmethod
    @cache
    def of_process(_: int) -> Recorder:
        """Return the cached recorder for a process ID, because starting one takes longer than most searches."""
        return Recorder()

    def live(self, life: Life) -> None:
        """Run and record the process that `life` describes. Raises RecordingError if it fails other than by a fault."""
        if self._process.stdin is None or self._process.stdout is None:
            raise RuntimeError("the recorder was started without pipes")
        try:
            self._process.stdin.write(to_line(life))
            self._process.stdin.flush()
            code = self._process.stdout.readline().strip()
        except OSError:
            code = ""
        if not code:
            Recorder.of_process.cache_clear()
        elif not code.lstrip("-").isdigit():
            raise RecordingError(f"another process cannot import {life.target}: {code}")
        if code not in ("0", "137"):
            raise RecordingError(f"a process with {life.target} has ended with {code or 'nothing'}; it has said why")

    def close(self) -> None:
        with suppress(OSError):
            self._process.communicate()
        self._home.cleanup()


class Replay:
    """Reads a recording incrementally, as each process run appends to it."""

    def __init__(self, record: Path, root: Path, promises: Promises, *, has_journal: bool) -> None:
        """Start from the current contents of `root`, taken as durable. `has_journal` is passed to `Disk`."""
        self._record = record
        self._root = root
        self._offset = 0
        self._number = 0
        self._batch: tuple[Record, ...] = ()
        self.disk = Disk.found(root, has_journal=has_journal)
        self.promises = promises
        self.story: tuple[str, ...] = ()
        self._life = 0
        self.size = Size()
        """The counts of file changes and syncs in the latest process run."""
        self._may_fail = False

    def read(self, fault: int) -> Iterator[Moment]:
        """Yield the crash points of the run just recorded with `fault`. Raises BrokenLawError or RecordingError."""
        self._may_fail = fault in (SYNC, FULL)
        self._life += 1
        data = self._record.read_bytes()
        while self._offset < len(data):
            kind, inode, offset, size, path_size, other_size = _EVENT.unpack_from(data, self._offset)
            start = self._offset + _EVENT.size
            middle = start + (size if _KINDS[kind] != "resize" else 0)
            paths = data[middle : middle + path_size + other_size]
            self._offset = middle + path_size + other_size
            path, other = os.fsdecode(paths[:path_size]), os.fsdecode(paths[path_size:])
            yield from self._take(_KINDS[kind], inode, offset, data[start : start + size], path, other)
        self._compare()
        yield self._moment()

    def _moment(self) -> Moment:
        return Moment(self.disk.cut(), self.promises, self.story, self._life)

    def _compare(self) -> None:
        """Raise RecordingError if the real files differ from the recording, which means that it missed a change."""
        numbers = {change.number: change.whole for change in self.disk.name_changes}
        for file in self.disk.files.values():
            numbers.update({change.number: change.whole for change in file.changes})
        seen: Tree = self.disk.cut().tree(numbers)
        there = read_tree(self._root)
        for path in sorted(seen.keys() | there.keys()):
            if path not in seen or path not in there or seen[path] != there[path]:
                raise RecordingError(f"{path} was changed by an operation that the recorder cannot see")

    # -- one event

    def _take(self, kind: str, inode: int, offset: int, data: bytes, path: str, other: str) -> Iterator[Moment]:
        self._number += 1
        disk, number = self.disk, self._number
        if kind == "mark":
            self.size = replace(self.size, changes=max(1, inode), syncs=max(1, offset))
            self._hear(pickle.loads(data))  # noqa: S301 - written by our own process a moment ago
            return
        name = os.path.relpath(path, self._root) if path else self._name_of(inode)
        text = f"{kind} {name}" + (f" to {os.path.relpath(other, self._root)}" if other else "")
        file = disk.file(inode)
        if kind in ("write", "synced write", "failed synced write"):
            text = f"{kind} of {len(data)} bytes at {offset} of {name}"
            if file is not None:
                file.write(number, text, offset, data)
        elif kind == "resize" and file is not None:
            text = f"resize {name} from {len(file.cached)} to {offset} bytes"
            file.resize(number, text, offset)
        elif kind in ("create", "mkdir"):
            disk.create(number, text, path, inode, is_directory=kind == "mkdir")
        elif kind == "rename":
            disk.rename(number, text, path, other)
        elif kind == "link":
            disk.link(number, text, path, other)
        elif kind == "unlink":
            disk.unlink(number, text, path)
        if "sync" in kind:
            yield self._moment()
            self._sync(kind, inode, of_data=kind != "sync" or offset == 1)
        self.story = (*self.story, f"    {text}")

    def _sync(self, kind: str, inode: int, *, of_data: bool) -> None:
        disk, file = self.disk, self.disk.file(inode)
        if kind.startswith("failed"):
            self.promises = replace(self.promises, may_refuse=True)
        if kind == "sync all":
            disk.sync_everything()
        elif kind in ("sync", "synced write"):
            disk.sync_names(inode, of_data=of_data)
        if file is None:
            return
        if kind == "sync":
            file.sync()
        elif kind == "failed sync":
            file.fail_sync()
        else:
            file.sync_last(fails=kind.startswith("failed"))

    def _name_of(self, inode: int) -> str:
        """Return a short path of the file for failure reports."""
        number = self.disk.numbers.get(inode)
        if number == ROOT:
            return "."
        for (directory, name), file in self.disk.names.items():
            if file == number:
                above = next((text for (_, text), one in self.disk.names.items() if one == directory), "")
                return os.path.join(above, name)
        return "a file without a name"

    def _hear(self, mark: Mark) -> None:
        """Update the guarantees from an event that the recorded process reported."""
        promises = self.promises
        text = mark.kind
        if mark.kind == "opening":
            self.promises = promises.opening()
        elif mark.kind == "opened" and mark.identity is not None and mark.state is not None:
            text = "opened" if mark.identity == NO_IDENTITY else f"opened, incarnation {mark.identity.incarnation}"
            self.size = replace(self.size, opening=self.size.changes)
            promises.after_kill().check(mark.identity, mark.state)
            self.promises = promises.opened(mark.identity, mark.state)
        elif mark.kind == "begun":
            if promises.identity == NO_IDENTITY:  # The group of a Storage exists only in the adapter, so omit it.
                text = f"write {len(promises.versions)}: {describe(mark.batch[-1], names_group=False)}"
            else:
                text = f"commit {len(promises.versions)}: " + "; ".join(describe(record) for record in mark.batch)
            self._batch = mark.batch
            self.promises = promises.begun(mark.batch)
        elif mark.kind == "done":
            text = f"acknowledged {len(promises.versions) - 1}"
            self.promises = promises.done(self._batch)
        elif mark.kind == "failed":
            text = f"error: {mark.problem}"
        self.story = (*self.story, text)
        if mark.kind == "ignored":
            raise BrokenLawError("errors", "a commit was acknowledged after an earlier one had failed")
        if mark.kind == "failed" and not self._may_fail:
            is_open = len(promises.versions) > 1 or promises.openings == 0
            if is_open or not promises.may_refuse:
                raise BrokenLawError("refusals" if is_open else "opening", f"no call has failed, but: {mark.problem}")


def describe(record: Record, *, names_group: bool = True) -> str:
    """Return a record in a few words."""
    if isinstance(record, GroupRecord):
        return f"{'destroy' if record.is_destroyed else 'record'} group {record.group}"
    if not isinstance(record, Write):
        return str(record)
    parts = [f"group {record.group}"] if names_group else []
    if record.snapshot is not None:
        parts.append(f"snapshot at {record.snapshot.metadata.index}")
    if record.entries:
        first, last = record.entries[0], record.entries[-1]
        parts.append(f"entries {first.index}..{last.index} of term {last.term}")
    if record.hard_state is not None:
        state = record.hard_state
        parts.append(f"term {state.term}, vote {state.vote}, commit {state.commit}")
    if record.compact_to:
        parts.append(f"compact up to {record.compact_to}")
    return " ".join((", ".join(parts), *(["(no sync)"] if not record.sync else [])))
