"""One process of a node, from its start to its death.

It runs the user's program and reports to the checker. Hooks patched into pyraft (the seams) call it during the
program's steps. Between steps, it reads the `RawNode` and the program's state.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, Final, NamedTuple, TypeGuard

from pyraft import MisuseError, NodeFailedError, RawNode, Ready, StorageError
from pyraft.host.identity import MAX_ID
from pyraft.io import SqliteStorage
from raftpb import Message, MessageType
from rafttest.loop_sim.disk import Disk
from rafttest.loop_sim.program import Place
from rafttest.loop_sim.promises import Stored, is_promise
from rafttest.loop_sim.report import UNSUPPORTED
from rafttest.loop_sim.simulation import Simulation
from rafttest.loop_sim.states import freeze, without_attributes
from rafttest.view.timeline import Kind
from rafttest.virtual.process import Process

_MAX_STEPS: Final = 50_000
"""Maximum steps that a process may take without virtual time advancing."""


class CoreView(NamedTuple):
    """What is read from a `RawNode` before each step. `leader_term` is 0 unless the node leads."""

    applied: int
    leader_term: int


class NodeProcess:
    """One run of the user's program on a node. `empty_states`, shared by all nodes, holds the initial state."""

    def __init__(self, sim: Simulation, process: Process, place: Place, disk: Disk, empty_states: list[Any]) -> None:
        self.id = place.id
        self.sim = sim
        self.process = process
        self.place = place
        self.disk = disk
        self.handle: Any = None
        """The `node` argument for the Program's methods. Set once the program serves."""
        self.is_serving = False
        self.is_stopping = False
        self.has_exited = False
        """True if the program exited without being asked to stop."""
        self.raw: RawNode | None = None
        self.view_core: Callable[[], CoreView] = lambda: CoreView(0, 0)
        self.has_transport = False
        self.has_own_log = False
        self.has_deferred_write = False
        self.applied = 0
        self.last_warning = ""
        self.signal_handlers: dict[int, Any] = {}
        self.state_collections: dict[int, object] = {}
        """The mutable collections in the state when it was last copied, by their `id`."""
        self._empty_states = empty_states
        self._origin = ""
        self._directory = str(place.directory)
        self._leader_term = 0
        self._state_index = 0
        self._stored_before = Stored(0, 0, 0)
        """The storage's durable state, from before its first unsynced transaction."""
        self._moment, self._steps_before_moment = 0.0, 0
        self._stop_requested: asyncio.Future[None] | None = None
        process.before_step = self._before_step
        self._main = self.start_task(self._run())

    # -- the program

    def start_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` in this process."""
        return self.process.context.copy().run(self.sim.loop.create_task, work)

    def tasks(self) -> set[asyncio.Task[Any]]:
        """Return this process's tasks, as `asyncio.all_tasks` would."""
        return set(self.sim.loop.tasks_of(self.process))

    async def _run(self) -> None:
        try:
            await self._run_program()
        except SystemExit as error:
            if error.code:
                self.fail(error)
        except asyncio.CancelledError:
            pass
        except Exception as error:
            self.fail(error)
        self.exit()

    def exit(self) -> None:
        """End the process, because its program has finished."""
        if self.process.is_alive:
            self.has_exited = not self.is_stopping
            self.process.die()

    def forget_program(self) -> None:
        """Drop the references to the objects of a dead process, whose finalizers may release a lock."""
        self.handle = None
        self.signal_handlers.clear()
        self.state_collections.clear()

    async def _run_program(self) -> None:
        started = self.sim.program.start(self.place)
        if isinstance(started, AbstractAsyncContextManager):
            async with started as self.handle:
                self._stop_requested = self.sim.loop.create_future()
                self.is_serving = True
                await self._stop_requested
        elif isinstance(started, Coroutine):
            self.handle, self.is_serving = self.place, True
            if isinstance(result := await started, AbstractAsyncContextManager):
                self._refuse_start(f"a coroutine that returns a {type(result).__name__}")
        else:
            self._refuse_start(f"a {type(started).__name__}")

    def _refuse_start(self, returned: str) -> None:
        advice = "Return your main coroutine, or an async context manager that yields the running node."
        self.sim.report.refuse(f"is started by {returned}", advice)

    def stop(self) -> None:
        """Ask a serving program to shut down gracefully."""
        self.is_serving, self.is_stopping = False, True
        if self._stop_requested is not None:
            self._stop_requested.set_result(None)
        else:
            self.sim.loop.call_soon(self._ask_to_stop, context=self.process.context.copy())

    def _ask_to_stop(self) -> None:
        if callable(handler := self.signal_handlers.get(signal.SIGTERM)):
            handler(signal.SIGTERM, None)
        else:
            self._main.cancel()

    def receive_signal(self, number: int) -> None:
        """Deliver a signal that the process has sent to itself."""
        handler = self.signal_handlers.get(number, signal.SIG_DFL)
        if not self.process.is_alive or handler == signal.SIG_IGN:
            return
        if callable(handler):
            handler(number, None)
        elif number == signal.SIGINT:  # `asyncio.run` has a handler for it.
            self._main.cancel()
        else:
            self.exit()

    def fail(self, error: BaseException, advice: str = "") -> None:
        """Fail the run with `error`, unless the process is already dead and merely finishing its step."""
        if self.process.is_alive:
            self.sim.report.fail_by_exception(error, self.id, advice)

    @property
    def has_joined(self) -> bool:
        """True once the first start is far enough along for faults. After an earlier crash, an operator would redo
        it.
        """
        return not self.place.is_first_start or self.applied > 0 or (self.place.joins and self.raw is not None)

    # -- calls from the hooks in pyraft

    def found(self, raw: RawNode, view_core: Callable[[], CoreView], read_core: Callable[[], Stored]) -> None:
        """Begin to watch the `RawNode` that the program has just created."""
        report = self.sim.report
        if self.raw is not None:
            report.refuse("creates a second RawNode", "Simulate one Raft group, with one node in each process.")
        if raw.config.id != self.id:
            report.refuse(f"takes the id {raw.config.id}", "Give the node the id place.id.")
        self.raw, self.view_core = raw, view_core
        self.has_own_log = not isinstance(raw.storage, SqliteStorage)
        self.applied = self._state_index = view_core().applied
        if self.applied:
            self._origin = f" (restarted from index {self.applied})"
            report.count("starts from a snapshot")
        if self.process.is_alive:
            self.sim.promises.check_restart(self.id, read_core)

    def commit(self, transaction: Callable[[], None], *, sync: bool) -> None:
        """Pass a transaction of a `SqliteStorage` to the disk."""
        if self.raw is None:  # The storage is being opened, and reads what it writes.
            transaction()
            return
        if not sync and self.process.is_alive:
            self._stored_before = self._stored()
        self.disk.commit(self.process, transaction, sync=sync)

    def _stored(self) -> Stored:
        assert self.raw is not None
        if self.disk.has_unsynced:
            return self._stored_before
        hard_state, _ = self.raw.storage.initial_state()
        return Stored(hard_state.term, hard_state.vote, self.raw.storage.last_index())

    def takes_ready(self, ready: Ready) -> None:
        """Check a Ready, and record its messages, also those that wait for an asynchronous write."""
        sim, messages, entries = self.sim, [], list(ready.committed_entries)
        for m in ready.messages:
            if m.type is MessageType.MsgStorageApply:
                entries += m.entries
            elif m.type is MessageType.MsgStorageAppend:
                messages += [response for response in m.responses if response.to != self.id]
            else:
                messages.append(m)
        if not self.process.is_alive:
            return
        sim.checker.check_entries(self.id, entries)
        for m in messages:
            sim.promises.note_sent(m)
            if not self.has_transport:  # `Transport` joins messages, so its own are drawn when it sends them.
                sim.report.note_message(Kind.SEND, self.id, m)
            if is_promise(m):
                sim.on_promise(self.id, m)
            elif m.type is MessageType.MsgTimeoutNow:
                sim.report.count("leadership transfers")

    def sends(self, m: Message) -> None:
        """Check a message that `pyraft.io.Transport` is about to send."""
        if self.process.is_alive:
            self.sim.report.note_message(Kind.SEND, self.id, m)
            if is_promise(m):
                self.sim.promises.check_synced(self.id, m, self._stored())

    def misses(self, m: object) -> bool:
        """Return True if `m` is a message from a peer that a fault drops."""
        if not self._is_from_peer(m) or not self.sim.loses(m):
            return False
        self.sim.report.note_message(Kind.LOSE, self.id, m)
        return True

    def receives(self, m: object) -> None:
        """Check a message that any transport passes to the node."""
        if not self._is_from_peer(m):
            return
        self.sim.report.note_message(Kind.RECEIVE, self.id, m)
        self.sim.promises.check_received(self.id, m)
        if m.snapshot is not None and m.snapshot.metadata.index > self.applied:
            self._origin = f" (was sent a snapshot of index {m.snapshot.metadata.index})"
            self.sim.report.count("snapshots received")
            self.sim.on_snapshot_received(self.id)

    def _is_from_peer(self, m: object) -> TypeGuard[Message]:
        if not isinstance(m, Message) or not self.process.is_alive:
            return False
        return m.to == self.id != m.from_ and 0 < m.from_ <= MAX_ID

    def logged(self, record: logging.LogRecord) -> None:
        """Add a warning to the trace. An exception that pyraft logs from one of its own tasks ends the run."""
        if record.levelno < logging.WARNING or not self.process.is_alive:
            return
        error = record.exc_info[1] if record.exc_info else None
        try:
            message = record.getMessage()
        except Exception:  # `logging` does not let a wrong format end a program.
            message = str(record.msg)
        self.last_warning = message + (f": {error!r}" if error is not None else "")
        self.sim.report.note_log(self.id, self.last_warning)
        if error is not None:
            self.sim.report.count("exceptions logged")
            if record.name.startswith("pyraft."):
                self.fail(error)

    # -- between two steps

    def _before_step(self) -> None:
        sim, now = self.sim, self.sim.loop.now
        if sim.last_process is not self.process:
            os.chdir(self._directory)
            sim.last_process = self.process
        if self._moment != now:
            self._moment, self._steps_before_moment = now, self.process.steps
        elif self.process.steps > self._steps_before_moment + _MAX_STEPS:
            sentence = (
                f"Node {self.id} has taken {_MAX_STEPS} steps without waiting, so virtual time cannot pass. Let each "
                "of its loops wait for an event or a timer; asyncio.sleep(0) does not."
            )
            sim.report.fail(UNSUPPORTED, sentence, self.id)
        if self.raw is not None and not self.is_stopping:  # A stopping program may have closed its files.
            try:
                self._inspect(self.raw)
            except Exception as error:
                self.fail(error)

    def _inspect(self, raw: RawNode) -> None:
        applied, leader_term = self.view_core()
        if leader_term > self._leader_term:
            self._leader_term = leader_term
            self.sim.checker.check_leader(self.id, leader_term)
        has_advanced = applied > self.applied and self._check_applied(raw)
        if not self.is_serving:
            return
        index = self.sim.program.applied(self.handle)
        if index is None and has_advanced:
            self._compare_state(self.applied, self._frozen_state())
        elif index is not None and index > self._state_index:
            self._compare_state(index, self._frozen_state())

    def _check_applied(self, raw: RawNode) -> bool:
        """Check what the node has newly applied. Return False if it is in the middle of a Ready, or has failed."""
        try:
            index, conf_state = raw.applied_state()
            stored = self._stored()
        except (MisuseError, NodeFailedError, StorageError):
            return False
        self.applied = index
        if self.sim.report.observer is not None:
            self.sim.report.observer.add_applied(self.id, index)
        self.sim.promises.note_applied(self.id, index)
        self.sim.checker.check_applied(self.id, index, conf_state, stored)
        return True

    def compare_restored_state(self) -> None:
        """Check the restored state when the Ready loop starts, because later entries could mask a faulty snapshot.

        A state that is still empty is not checked, because the program may restore it later. Nothing is checked here if
        `Program.applied` returns an index.
        """
        if not self.is_serving or not self.process.is_alive or self.sim.program.applied(self.handle) is not None:
            return
        state = self._frozen_state()
        if self.place.is_first_start and not self._empty_states:
            self._empty_states.append(without_attributes(state))
        elif self.applied and self._empty_states and without_attributes(state) not in self._empty_states:
            self._compare_state(self.applied, state)

    def _compare_state(self, index: int, state: Any) -> None:
        self._state_index = index
        if state is not None:
            self.sim.checker.check_state(self.id, index, state, self._origin)

    def _frozen_state(self) -> Any:
        def note_skipped(kind: type) -> None:
            self.sim.report.note_unchecked(f"The state has an object of type {kind.__name__}, which was not compared.")

        self.state_collections.clear()
        return freeze(self.sim.program.state(self.handle), note_skipped, self.state_collections)
