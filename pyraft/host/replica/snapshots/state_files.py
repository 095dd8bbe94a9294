"""StateFiles: the whole state of a group as files, for a follower, for a member that repairs itself, or for a backup.

A follower gets the snapshot that the log names, if that has the state machine's files. Otherwise they are made on
demand, and kept for whoever asks next.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from pyraft import WritableStorage
from pyraft.host.base.lifecycle import Lifecycle
from pyraft.host.replica.machine.machine_owner import MachineOwner
from pyraft.host.replica.snapshots.begun import BegunSnapshots
from pyraft.host.snapshots.inline import is_inline
from pyraft.host.snapshots.manifest import Reference
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotReader, SnapshotStore
from raftpb import Snapshot

logger = logging.getLogger("pyraft.host.snapshots.making")

_WRITING: Final = "writing a snapshot"
_READING: Final = "reading a snapshot"
_REMOVING: Final = "removing snapshots"
KEPT_SECONDS: Final = 60.0
"""A copy of the whole state is kept for so long after it was last asked for."""


class StateFiles:
    """The files of one group that others read."""

    def __init__(
        self,
        group: int,
        owner: MachineOwner,
        storage: WritableStorage,
        store: SnapshotStore,
        life: Lifecycle,
        may_clear: Callable[[], bool],
    ) -> None:
        """`may_clear` says no while a snapshot is made or installed: it could be equal to the files that would go."""
        self.begun = BegunSnapshots()
        self._group = group
        self._owner = owner
        self._state = owner.state
        self._storage = storage
        self._store = store
        self._life = life
        self._scope = life.scope
        self._may_clear = may_clear
        self._is_damaged = False
        self._files: SnapshotReader | None = None
        """The last one that was made for followers, of a durable state machine."""
        self._making_files: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.is_clearing = False
        """One that was made for followers is being removed. None is begun meanwhile: it could be equal."""

    @property
    def is_making(self) -> bool:
        """True while files are written."""
        return self._making_files is not None and not self._making_files.done()

    def has_files(self, snapshot: Snapshot) -> bool:
        """Return True if the state machine's files belong to `snapshot`, and can be read."""
        if self._is_damaged or is_inline(snapshot):
            return False
        return Reference.decode(snapshot.data).has_machine

    async def open_for(self, to: int, snapshot: Snapshot) -> SnapshotReader:
        """Return what follower `to` shall get for `snapshot`: that, or the one that it has in part, or, if it has
        no files, the state as it is now. Raises OSError, SnapshotDamagedError.
        """
        reader = self.begun.find(to, self._storage.first_index())
        if reader is None:
            if self.has_files(snapshot):
                reader = await self._open(snapshot)
            else:
                reader = await self.open_files(snapshot.metadata.index)
            self.begun.add(to, reader)
        return reader

    def note_damage(self) -> None:
        """Take note that the last snapshot cannot be read: followers get another."""
        self._is_damaged = True
        self.close()

    def note_snapshot(self) -> None:
        """Take note that there is a new snapshot, which is not damaged."""
        self._is_damaged = False

    def note_compacted(self) -> None:
        """Let go of files from which the log does not go on any more."""
        if self._files is not None and self._files.manifest.metadata.index < self._storage.first_index() - 1:
            self._drop_files()

    def close(self) -> None:
        """Let go of all files."""
        self.begun.clear()
        self._drop_files()

    async def open_files(self, index: int = 0) -> SnapshotReader:
        """Return the whole state in files, as of `index` or later; 0: as it is now. Close it after use.

        Raises OSError, SnapshotDamagedError.
        """
        self._check_open()
        wanted = max(index or self._state.index, self._storage.first_index() - 1)
        while self._files is None or self._files.manifest.metadata.index < wanted:
            making = self._making_files
            if making is None or making.done():
                making = self._making_files = self._scope.start(self._make_files())
            await asyncio.wait([making])  # others may wait for it too, and want a newer one
            self._check_open()
            making.result()
        self._keep()
        return self._files.again()

    def _keep(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(KEPT_SECONDS, self._expire)

    def _expire(self) -> None:
        if self._files is None or self._life.reason:
            return
        if self.is_making or len(self.begun) or not self._may_clear():
            self._keep()
        else:  # whoever asks meanwhile waits for it
            self._making_files = self._scope.start(self._clear_unless_read(self._files))

    async def _clear_unless_read(self, files: SnapshotReader) -> None:
        await self._clear_files()
        with suppress(SnapshotDamagedError, OSError):  # they are gone
            self._files = await self._open(files.snapshot())
            self._keep()

    async def _make_files(self) -> None:
        await self._clear_files()  # first: the disk may have no space for both
        captured = await self._owner.capture(lambda: self._storage.term(self._state.index))

        def work() -> SnapshotReader:  # in one go: the log may name a newer one, and a sweep would remove this
            return self._store.open(self._group, captured.write(self._store, self._group, self._is_open))

        self._files = await self._scope.open(_WRITING, work, is_long=True, ended=captured.close)
        self._keep()

    async def _clear_files(self) -> None:
        """Remove the files that were made last for others, unless somebody reads them."""
        older = self._files
        self._drop_files()
        if older is not None and self._may_clear():
            named = self._storage.snapshot()
            self.is_clearing = True
            try:
                await self._scope.run(_REMOVING, lambda: self._store.clear(older, named))
            except OSError as error:
                logger.warning(
                    "group %s: an old snapshot cannot be removed: %s", self._store.name_of(self._group), error
                )
            finally:
                self.is_clearing = False

    async def _open(self, snapshot: Snapshot) -> SnapshotReader:
        return await self._scope.open(_READING, lambda: self._store.open(self._group, snapshot))

    def _drop_files(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._files is not None:
            self._files.close()
            self._files = None

    def _is_open(self) -> bool:
        return not self._life.reason

    def _check_open(self) -> None:
        if self._life.reason:
            raise OSError("the group was closed meanwhile")
