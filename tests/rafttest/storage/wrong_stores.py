"""Log stores that are wrong, each in one way that loses data: the suite must refuse them.

All are `examples/one_file_log.py` with a mistake that is easily made.
"""

import os
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from examples.one_file_log import OneFileLog, to_line
from pyraft import WritableStorage
from pyraft.disk.interface import Record, Write
from raftpb import Entry


class NamesNotSynced(OneFileLog):
    """Syncs the file, but not the directory that has its name."""

    def _sync_names(self) -> None:
        pass


class SyncedBeforeWritten(OneFileLog):
    """Syncs, and then writes."""

    def _append(self, value: object) -> None:
        self._sync_file()
        os.write(self._file, to_line(value))


class RenamedBeforeSynced(OneFileLog):
    """Puts the new file in place of the old one before its content is durable."""

    def _sync_file(self) -> None:
        if not self.path.with_suffix(".new").exists():
            super()._sync_file()


class SyncTriedAgain(OneFileLog):
    """Syncs once more after a failed sync, and trusts the second one."""

    def _sync_file(self) -> None:
        try:
            super()._sync_file()
        except OSError:
            super()._sync_file()


class GoesOnAfterAnError(OneFileLog):
    """Writes on after a commit has failed."""

    def commit(self, records: Sequence[Record]) -> None:
        self._is_usable = True
        super().commit(records)


class BatchInParts(OneFileLog):
    """Writes a line for each record: a torn batch is taken for a whole one."""

    def _append(self, value: Any) -> None:
        os.write(self._file, b"".join(to_line([record]) for record in value))
        self._sync_file()


class HardStateElsewhere(OneFileLog):
    """Keeps terms and votes apart from the entries, and writes them afterwards."""

    def commit(self, records: Sequence[Record]) -> None:
        super().commit([replace(one, hard_state=None) if isinstance(one, Write) else one for one in records])
        super().commit([Write(one.group, hard_state=one.hard_state) for one in records if isinstance(one, Write)])


class VoteNotSynced(OneFileLog):
    """Syncs entries, and takes a hard state without entries for something that can wait."""

    def _append(self, value: Any) -> None:
        if any(record.get("entries") or "kind" in record for record in value):
            super()._append(value)
        else:
            os.write(self._file, to_line(value))


class SnapshotNotSynced(OneFileLog):
    """Puts snapshots into files of their own, and compacts before they are durable."""

    def _append(self, value: Any) -> None:
        for record in value:
            if record.get("snapshot"):
                file = self.path.with_name(f"snapshot-{len(list(self.path.parent.iterdir()))}")
                file.write_text(record["snapshot"])
                record["snapshot"] = file.name
        super()._append(value)
        self._sync_names()

    def _read(self) -> list[Any]:
        found = super()._read()
        for record in (record for batch in found[1:] for record in batch):
            if str(record.get("snapshot")).startswith("snapshot-"):
                record["snapshot"] = self.path.with_name(record["snapshot"]).read_text()
        return found


class TailNotCut(OneFileLog):
    """Replaces entries one by one, and leaves those that lie behind the new ones."""

    def __init__(self, directory: Path, **options: Any) -> None:
        self._written: dict[tuple[int, int], Entry] = {}
        super().__init__(directory, **options)

    def commit(self, records: Sequence[Record]) -> None:
        super().commit(records)
        for record in records:
            if isinstance(record, Write):
                self._written.update({(record.group, entry.index): entry for entry in record.entries})

    def load(self, group: int) -> WritableStorage:
        log = super().load(group)
        while (behind := self._written.get((group, log.last_index() + 1))) is not None:
            log.append([behind])
        return log


class TornEndNotCut(OneFileLog):
    """Goes on behind what a power failure has torn, where no opening ever reads."""

    def _rewrite(self) -> None:
        if not self._read():
            super()._rewrite()
            return
        self._file = os.open(self.path, os.O_WRONLY | os.O_APPEND)
        self._append(asdict(self.identity))

    def _read(self) -> list[Any]:
        lines = super()._read()
        return [line for line in lines if isinstance(line, dict)][-1:] + [
            line for line in lines if isinstance(line, list)
        ]


class DestroyedGroupForgotten(OneFileLog):
    """Removes the log of a destroyed group, and keeps no record that it was destroyed."""

    def _append(self, value: Any) -> None:
        super()._append([record for record in value if not record.get("is_destroyed")])


class OpensOnce(OneFileLog):
    """Takes its own file for another's."""

    def __init__(self, directory: Path, **options: Any) -> None:
        if directory.exists():
            raise OSError(f"{directory} is in use")
        super().__init__(directory, **options)


class StumblesOverNonsense(OneFileLog):
    """Refuses what breaks an invariant, but not in the way that its caller understands."""

    def commit(self, records: Sequence[Record]) -> None:
        try:
            super().commit(records)
        except ValueError as error:
            raise KeyError(str(error)) from error


WRONG_IN_ORDER: dict[type[OneFileLog], str] = {
    TailNotCut: "entries",
    DestroyedGroupForgotten: "groups",
    OpensOnce: "opening",
    StumblesOverNonsense: "refusals",
}
"""Those that show it without a power failure, with the invariant that each breaks."""

WRONG_IN_CRASHES: dict[type[OneFileLog], str] = {
    NamesNotSynced: "identity",
    SyncedBeforeWritten: "hard state",
    RenamedBeforeSynced: "identity",
    SyncTriedAgain: "identity",
    GoesOnAfterAnError: "errors",
    BatchInParts: "whole batches",
    HardStateElsewhere: "whole batches",
    VoteNotSynced: "hard state",
    SnapshotNotSynced: "opening",
    TornEndNotCut: "going on",
}
