"""NewDirectory: the data directory of a founder whose groups begin with snapshots. No node starts on a part of it.

    snapshots/unfinished    first: a node refuses a directory that has something there, and no log
    snapshots/GROUP/...
    unfinished-log/         the log is made here, and moved up
    raft.mark               moved last: a node refuses a log without it

So the directory may be a mount point, which could not be renamed.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

from pyraft.host.identity import founding_number, group_number
from pyraft.host.log.directory import (
    DATA,
    DataDirectory,
    DataDirectoryError,
    has_log,
    make_directory,
    refuse_traces,
    sync_directory,
)
from pyraft.host.log.interface import GroupRecord, LogStore, NodesRecord, Write
from pyraft.host.log.kinds import choose_kind
from pyraft.host.log.offline import describe
from pyraft.host.snapshots.store import snapshots_in
from raftpb import HardState, Snapshot

_MARK: Final = "raft.mark"
_LOG_FILES: Final = (*DATA.values(), "raft.db-wal", "raft.db-shm", "raft.kind")
_NOTE: Final = "A restore into this directory has not ended. Run it again.\n"


class NewDirectory:
    """A directory that is being written: put snapshots into `snapshots`, then `finish` it. Always `close` it."""

    def __init__(self, path: Path) -> None:
        """Lock it, and remove what an attempt that was interrupted has left. Raises DataDirectoryError, OSError."""
        self._path = path
        self._note = path / "snapshots" / "unfinished"
        self._log = path / "unfinished-log"
        self._check_unused()
        self._lock = DataDirectory(path, choose_kind(path))
        try:
            self._check_unused()
            make_directory(self._note.parent, 0o700)
            with self._note.open("a") as file:  # it is never empty again
                file.write(_NOTE)
            sync_directory(self._note)
            sync_directory(self._note.parent)
            for left in (*(path / name for name in _LOG_FILES), self._log, *self._note.parent.iterdir()):
                if left.is_dir():
                    shutil.rmtree(left)
                elif left != self._note:
                    left.unlink(missing_ok=True)
            self.snapshots = snapshots_in(path)
        except BaseException:
            self.close()
            raise

    def _check_unused(self) -> None:
        path = self._path
        if (path / _MARK).exists() or (has_log(path) and not self._note.exists()):
            problem = "holds groups already" if _has_groups(path) else "is that of a node already"
            raise DataDirectoryError(path, problem, "Choose an empty directory")
        if not self._note.exists():
            refuse_traces(path, ("snapshots", *_LOG_FILES[:-1]))

    def finish(
        self, open_log: Callable[[Path], LogStore], cluster_id: str, groups: Mapping[str, Snapshot], nodes: NodesRecord
    ) -> None:
        """Write the log, in which each of `groups` has its snapshot. From then on a node starts on the directory."""
        records: list[GroupRecord | Write | NodesRecord] = []
        for name, snapshot in groups.items():
            number, metadata = group_number(name), snapshot.metadata
            records.append(GroupRecord(number, name, founding_number(cluster_id, name, metadata.conf_state.voters)))
            records.append(Write(number, hard_state=HardState(metadata.term, 0, metadata.index), snapshot=snapshot))
        with closing(open_log(self._log)) as log:
            log.commit([*records, nodes])
        for name in reversed(_LOG_FILES):
            if (self._log / name).exists():
                (self._log / name).rename(self._path / name)
        sync_directory(self._path)
        (self._log / _MARK).rename(self._path / _MARK)
        sync_directory(self._path)
        self._note.unlink()
        shutil.rmtree(self._log)

    def close(self) -> None:
        """Let another process have the directory."""
        self._lock.close()


def _has_groups(path: Path) -> bool:
    try:
        return bool(describe(path).groups)
    except DataDirectoryError:
        return False
