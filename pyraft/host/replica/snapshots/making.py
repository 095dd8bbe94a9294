"""Snapshots: when one is made, what the log names, and how much of the log may go then.

    captured ─> files, in a thread ─> named by the log ─> the log is shortened ─> older ones are removed

A durable state machine keeps its state itself: then the log names the host's part alone, once the state machine has
synced its own, and `state_files` makes files of the whole state when a follower needs them.

`pyraft.host.snapshots.policy` has the rules. The log grows in proportion to the last snapshot only where a long log
costs no memory, and where a snapshot is a copy of the state.

When disk space is low (`pyraft.host.snapshots.space`), one is made early. That is only an attempt: if it turns out
larger than the log that it would free, it is given up, and the next regular one comes when it would have come.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol

from pyraft import WritableStorage
from pyraft.host.base.flag import Flag
from pyraft.host.base.lifecycle import Lifecycle
from pyraft.host.base.workers import as_error
from pyraft.host.log.interface import Record, Write
from pyraft.host.log.tail import TailStorage
from pyraft.host.machine import DurableStateMachine
from pyraft.host.options import GroupOptions
from pyraft.host.replica.machine.capture import Captured
from pyraft.host.replica.machine.machine_owner import MachineOwner
from pyraft.host.replica.snapshots.state_files import KEPT_SECONDS, StateFiles
from pyraft.host.snapshots.manifest import Reference
from pyraft.host.snapshots.policy import SnapshotPolicy
from pyraft.host.snapshots.saved import SavedState
from pyraft.host.snapshots.space import is_worth_making
from pyraft.host.snapshots.store import SnapshotStore
from raftpb import Entry, Snapshot

logger = logging.getLogger("pyraft.host.snapshots.making")

_WRITING: Final = "writing a snapshot"
_REMOVING: Final = "removing snapshots"
_PAGE_ENTRIES: Final = 2048
_PAGE_BYTES: Final = 256 << 10
"""So much of the log is counted without a pause. The disk may have it."""
_UNUSED_TICKS: Final = 2
"""A snapshot that has arrived is installed in the next turn, unless a job holds that up. After so many ticks without a
job it was ignored or lost on its way to the core, and the space that is reserved for its copy is released."""
_PAUSE_TICKS: Final = 50
"""Ticks between two tries if the disk does not take a snapshot."""
_MOST_PAUSE_TICKS: Final = 6000
"""If the state machine refuses, the pause doubles up to this: each try holds up its requests."""


class Log(Protocol):
    """The log of a group, for writing (`pyraft.host.log.writer`)."""

    async def write(self, record: Record) -> None:
        """Return once it is durable; raise, for ever, if it may not be."""
        ...


def _sync(machine: DurableStateMachine) -> None:
    """Make the state durable. An OSError would mean that there is no snapshot this time, and another attempt later."""
    try:
        machine.sync()
    except OSError as error:
        raise RuntimeError(f"the state machine's state could not be synced, and may be lost: {error}") from error


class Snapshots:
    """Makes the snapshots of one group, one at a time, and takes those of its leader."""

    def __init__(
        self,
        group: int,
        owner: MachineOwner,
        storage: WritableStorage,
        log: Log,
        store: SnapshotStore,
        life: Lifecycle,
        options: GroupOptions,
        needed_from: Callable[[], int],
        wake: Callable[[], None] = lambda: None,
    ) -> None:
        """Take from `needed_from` the lowest index that a follower still has to be sent. Call `wake` when one is due by
        time: the group may rest then.
        """
        self.wanted = False
        """Somebody needs one that is newer than the last, however little has happened since."""
        self.made = Flag()
        """Set whenever one is ready, or was installed; for waiting, clear it first."""
        self.is_being_named = False
        """The core has one that the log does not name yet."""
        self.refusals = 0
        """How many the state machine has refused to make."""
        self._failure = ""
        self._back_off_ticks = 0
        self._group = group
        self._state = owner.state
        self._storage = storage
        self._log = log
        self._store = store
        self._life = life
        self._scope = life.scope
        self._needed_from = needed_from
        self._owner = owner
        self._options = options
        self._entries = 0
        self._bytes = 0
        self._apply_seconds = 0.0
        self._captured_counts = (0, 0, 0.0)
        """These three at the last capture."""
        self._policy = SnapshotPolicy(
            snapshot_entries=options.snapshot_entries,
            snapshot_bytes=options.snapshot_bytes,
            catch_up_entries=options.catch_up_entries,
            catch_up_bytes=options.catch_up_bytes,
            slow_follower_bytes=options.slow_follower_bytes,
        )
        self._is_in_proportion = isinstance(storage, TailStorage) and self._state.durable is None
        self._wake = wake
        self._timer: asyncio.TimerHandle | None = None
        """Runs from the first request that the last one lacks (`GroupOptions.snapshot_seconds`)."""
        self._pause_ticks = 0
        """Ticks until the next try, after the disk did not take one."""
        self._task: asyncio.Task[int] | None = None
        self._unwritten: Captured | None = None
        """What `_task` has not handed to a thread yet; it may be cancelled before it does."""
        self._unused_ticks = 0
        """Ticks for which a snapshot that has arrived was not asked for by the core."""
        self.files = StateFiles(
            group, owner, storage, store, life, lambda: self._task is None and not self.is_installing
        )
        named = storage.snapshot()
        self._last_size = 0
        """The bytes of the last one, if the log grows in proportion to them."""
        self._expected_size = 0
        """The bytes of the last one, or those that an early one has exceeded since."""
        self._early_bytes = 0
        """The most that the early one may take which is due or being made; 0 if there is none."""
        self._note_size(named)
        self._names_copy = self._state.durable is not None and not named.is_empty() and self.files.has_files(named)
        """The last one is a whole copy of a durable state, from a leader or a backup. The next one frees its space."""
        self._uncounted = range(storage.snapshot().metadata.index + 1, self._state.index + 1)
        """Entries since the last one that a durable state machine had applied before this start."""
        if self._uncounted and self._state.durable is not None:
            self._scope.spawn(self._count_earlier())

    async def _count_earlier(self) -> None:
        """Count the entries that are not applied again, page by page."""
        while (left := self._uncounted) and not (self.is_installing or self.is_due()):
            entries = self._storage.entries(left.start, min(left.stop, left.start + _PAGE_ENTRIES), _PAGE_BYTES)
            for entry in entries:
                self.note_applied(entry)
            self._uncounted = left[len(entries) :]
            await asyncio.sleep(0)
        self._wake()

    @property
    def problem(self) -> str:
        """Why the last one was not made, or what the state machine says against it; empty if all is well."""
        return self._state.snapshot_problem or self._failure

    @property
    def is_making(self) -> bool:
        """Files are written here, and the log does not name them yet."""
        return (self._task is not None and not self._task.done()) or self.files.is_making

    @property
    def is_installing(self) -> bool:
        """One of the leader is here, and has not become the state yet."""
        return self._owner.access.is_installing

    @property
    def is_idle(self) -> bool:
        """True if no snapshot work is running or due."""
        is_waiting = self._pause_ticks or self._unused_ticks
        return not (self.is_making or self.is_installing or len(self.files.begun) or is_waiting or self.is_due())

    def note_applied(self, entry: Entry) -> None:
        """Count an entry that was applied since the last one."""
        self._entries += 1
        self._bytes += entry.encoded_size()
        seconds = self._options.snapshot_seconds or (KEPT_SECONDS if self._names_copy else 0)
        if seconds and self._timer is None and entry.data:  # a new leader's entry has none
            self._timer = asyncio.get_running_loop().call_later(seconds, self._note_time)

    def note_apply_seconds(self, seconds: float) -> None:
        """Count the time that the state machine took for entries since the last one."""
        self._apply_seconds += seconds

    def _note_time(self) -> None:
        if not self._life.reason:
            self.request()
            self._wake()

    def is_due(self) -> bool:
        """Return True if it is time for another."""
        return (self.wanted or self._early_bytes > 0 or self._is_log_long()) and self._can_begin()

    def _can_begin(self) -> bool:
        if self._task is not None or self.is_installing or self.files.is_clearing or self._pause_ticks > 0:
            return False
        return self._state.index > self._storage.snapshot().metadata.index

    def _is_log_long(self) -> bool:
        """Return True if the entries since the last one call for another."""
        return self._policy.is_log_long(self._entries, self._bytes, self._last_size, self._apply_seconds)

    def _note_size(self, snapshot: Snapshot) -> None:
        """Expect the next one to be as large as `snapshot`. That of a durable state machine holds no state."""
        size = 0
        if self._state.durable is None:
            with suppress(ValueError):  # It is empty, or has no files.
                size = Reference.decode(snapshot.data).size
        self._last_size = size if self._is_in_proportion else 0
        self._expected_size = size
        self._store.space.note_size(self._group, size)

    def _plan_early(self) -> None:
        """Let one become due if space is low, and it would save some."""
        if self._early_bytes or self._uncounted or not self._can_begin():
            return
        lag = self._state.index + 1 - self._needed_from()
        freed = self._policy.estimate_freed(self._entries, self._bytes, lag)
        now = asyncio.get_running_loop().time()
        self._early_bytes = self._store.space.begin_early(self._group, self._expected_size, freed, now)

    def _end_early(self) -> None:
        self._early_bytes = 0
        self._store.space.end_early(self._group)

    def on_ticks(self, ticks: int) -> None:
        """Time passed."""
        self._pause_ticks = max(0, self._pause_ticks - ticks)
        self.files.begun.on_ticks(ticks)
        if is_worth_making(self._expected_size, self._bytes):
            self._plan_early()
        if self._store.awaits_copy(self._group) and self._owner.access.admits_readers:
            self._unused_ticks += 1
            if self._unused_ticks >= _UNUSED_TICKS:
                self._store.end_copy(self._group)
        else:
            self._unused_ticks = 0

    def begin(self, ended: Callable[[], None]) -> None:
        """Make one of the state as it is now; `ended` is called when there is more to do: `end`."""
        if self.wanted or self._is_log_long() or not self._early_bytes:
            self._restart()
        if self._state.durable is None and self._owner.captures_in_job:
            self._task = self._scope.start(self._capture_and_make())
        else:
            try:
                self._unwritten = self._state.capture(self._begin_capture(), with_machine=self._state.durable is None)
            except (Exception, asyncio.CancelledError) as raised:
                error = as_error(raised)
                self._add_note(error)
                raise error from error.__cause__
            self._task = self._scope.start(self._make(self._unwritten))
        self._task.add_done_callback(lambda _: ended())

    def _begin_capture(self) -> int:
        """Count from the state that is captured now, and return its term. Applying goes on before `_make` begins."""
        if not self._early_bytes:
            self._restart()
        self._captured_counts = (self._entries, self._bytes, self._apply_seconds)
        return self._storage.term(self._state.index)

    async def _capture_and_make(self) -> int:
        try:
            self._unwritten = captured = await self._owner.capture(self._begin_capture)
        except OSError as error:
            if not (self.is_installing or self._life.reason):
                self._note_failure(self._state.index, error)
            return 0
        except Exception as error:
            self._add_note(error)
            raise
        return await self._make(captured)

    def _note_failure(self, index: int, error: OSError) -> None:
        """Try again later."""
        self.wanted = True
        if str(error) == self._state.snapshot_problem:  # it has said so itself
            self.refusals += 1
            self._pause_ticks = self._back_off_ticks = min(2 * self._back_off_ticks or _PAUSE_TICKS, _MOST_PAUSE_TICKS)
            return
        logger.warning("group %s: no snapshot was made at index %d: %s", self._store.name_of(self._group), index, error)
        self._failure, self._pause_ticks = str(error), _PAUSE_TICKS

    def end_back_off(self) -> None:
        """Let the state machine try again at once: its state may have been corrected."""
        if self._back_off_ticks:
            self._pause_ticks = 0

    def end(self) -> int:
        """Return the index of the one that was being made, if it is ready; 0 otherwise. Raises what went wrong."""
        if self._task is None or not self._task.done():
            return 0
        task, self._task = self._task, None
        self._end_early()
        self.made.set()
        return task.result()

    def close(self) -> None:
        """Release files and reserved space. Call it after the group's tasks and jobs have ended."""
        if self._unwritten is not None:
            self._unwritten.close()
            self._unwritten = None
        self._restart()
        self.files.close()
        self._store.space.forget(self._group)
        self._store.end_copy(self._group)

    def _restart(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._end_early()
        self.wanted = False
        self._names_copy = False
        self._uncounted = range(0)
        self._entries = 0
        self._bytes = 0
        self._apply_seconds = 0.0

    async def _make(self, captured: Captured) -> int:
        """Return its index, or 0 if one of the leader came first, or the disk did not take it."""
        index = captured.index
        storage = self._storage
        most_bytes = self._early_bytes
        entries, size, seconds = self._captured_counts
        if captured.machine is None and not await self._owner.save():  # all that the log may lose
            return 0
        try:
            snapshot = await self._write(captured, most_bytes)
        except OSError as error:
            if most_bytes and error.errno == errno.ENOSPC:
                self._expected_size = most_bytes
            else:
                self._note_failure(index, error)
            return 0
        except Exception as error:
            self._add_note(error)
            raise
        self._failure, self._back_off_ticks = "", 0
        compact_to = await self._compact_to(index)
        if storage.first_index() <= (skipped := min(self._state.skipped_index, index)):
            compact_to = max(compact_to, skipped)
        if self._is_overtaken(index):
            return 0
        self._note_size(snapshot)
        if most_bytes:  # The counts went on, in case it was given up.
            self._entries -= entries
            self._bytes -= size
            self._apply_seconds -= seconds
        # Its files are durable. The core has it before entries go: a log may read them from the disk, and a follower
        # that needs one which is gone has to be sent something.
        storage.create_snapshot(index, snapshot.metadata.conf_state, snapshot.data)
        self.files.note_snapshot()
        self.is_being_named = True
        # From here on the disk's order is fixed: what the leader sends is written after this.
        await self._log.write(Write(self._group, snapshot=snapshot, compact_to=compact_to))
        self.is_being_named = False
        if storage.snapshot().metadata.index > index:
            return 0
        if compact_to > 0:
            storage.compact(compact_to)
        self.files.note_compacted()
        await self.sweep()
        return index

    async def _write(self, captured: Captured, most_bytes: int) -> Snapshot:
        """Write the files in a thread. What was captured is let go when the thread is through, whoever still waits."""

        def work() -> Snapshot:
            if captured.machine is None and self._state.durable is not None:
                _sync(self._state.durable)
            return captured.write(self._store, self._group, self._is_open, most_bytes)

        self._unwritten = None
        return await self._scope.run(_WRITING, work, is_long=True, ended=captured.close)

    def _add_note(self, error: Exception) -> None:
        error.add_note(f"raised while group {self._store.name_of(self._group)} made a snapshot, by way of `capture`")

    def _is_open(self) -> bool:
        """Return False once the group has stopped. Threads ask between two blocks, and give up."""
        return not self._life.reason

    async def sweep(self) -> None:
        """Remove the snapshots that nobody needs any more."""
        named = self._storage.snapshot()
        keep = 1 if self._state.durable is not None else self._options.keep_snapshots
        try:
            await self._scope.run(_REMOVING, lambda: self._store.sweep(self._group, named, keep))
        except OSError as error:
            logger.warning("group %s: old snapshots cannot be removed: %s", self._store.name_of(self._group), error)

    def _is_overtaken(self, index: int) -> bool:
        """Tell whether a snapshot at `index` is of no use any more: one of the leader has come."""
        return self.is_installing or self._storage.snapshot().metadata.index >= index

    async def _compact_to(self, index: int) -> int:
        """Return up to where the log may go once there is a snapshot at `index`; 0 if nothing may."""
        for compact_to in self._policy.search_compaction(self._storage, index, self._needed_from()):
            if compact_to:
                return compact_to
            await asyncio.sleep(0)
            if self._is_overtaken(index):
                break
        return 0

    # -- snapshots of the leader

    def check(self, snapshot: Snapshot) -> None:
        """Raise ValueError unless `snapshot` refers to files."""
        if not Reference.decode(snapshot.data).has_machine:
            raise ValueError("expected a snapshot with the state machine's files, got one without")

    def restore(self, snapshot: Snapshot) -> SavedState:
        """Put the state machine into the state of a snapshot that the log names; return the rest of the state. Runs in
        a thread, as a job of the MachineOwner. Raises SnapshotDamagedError, ValueError.
        """
        try:
            with self._store.open(self._group, snapshot) as reader:
                return self._state.restore(reader)
        finally:
            self._store.end_copy(self._group)

    def note_installed(self) -> None:
        """Count from a snapshot of the leader, which has become the state."""
        self.made.set()
        self._failure = ""
        self._restart()
        self._note_size(self._storage.snapshot())
        self._names_copy = self._state.durable is not None

    def request(self) -> None:
        """Make a snapshot soon, however little was applied since the last one."""
        self.wanted = True
