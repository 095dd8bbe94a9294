"""Plain: the program from which the others derive. It may die after each of its steps."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final

from pyraft import (
    Config,
    LogWrite,
    Peer,
    ProposalDroppedError,
    RawNode,
    ReadDroppedError,
    Ready,
    SnapshotOutOfDateError,
)
from pyraft.host import Limits
from pyraft.io import Transport
from pyraft.io.nodes import applied_of
from raftpb import AnyConfChange, ConfState, Entry, EntryType, Message, MessageType, Snapshot, decode_change
from rafttest.seeds.violation import Violation
from rafttest.virtual.machine import VirtualMachine

from .disk import Disk
from .options import TICK_SECONDS
from .reads import Reads
from .recorder import Recorder
from .state import State, tag_of
from .world import World

STEPS: Final = (
    "saving",
    "saving a vote",
    "saving a snapshot",
    "sending",
    "sending a vote",
    "restoring",
    "applying",
    "applying a change",
    "advancing",
    "making a snapshot",
)


class KilledError(Exception):
    """Ends the rest of a step of the event loop in which the process has died."""


class Plain:
    """A RawNode with `Transport.readies`, and a state in memory. An object lives as long as its process."""

    node: Any
    net: Transport

    def __init__(self, world: World, machine: VirtualMachine, disk: Disk, recorder: Recorder | None) -> None:
        self.id = machine.number
        self.state = State()
        self.conf_state = ConfState()
        self.waiting: set[int] = set()
        """The tags of the writes that were proposed here, and not acknowledged yet."""
        self.last_acknowledged = 0
        self.reads = Reads(world, self.id)
        self._recorder = recorder
        self._world = world
        self._options = world.options
        self._machine = machine
        self._process = machine.process
        self._disk = disk
        self._log = disk.open()
        self._is_making_snapshot = False
        self._last_send: tuple[list[Message], int] = ([], 0)
        """The messages that were sent last, and the number of this node's socket writes before that."""
        world.checker.restarted(self.id, self._log.initial_state()[0])

    # -- the start

    def start(self) -> None:
        """Make the node and its transport, and begin the loop. Call it within the process."""
        self.node = self._make_node(self._recover())
        drawn = {name: getattr(self._options, name) for name in ("message_bytes", "queued_messages", "queued_bytes")}
        sizes = {name: size for name, size in drawn.items() if size is not None}
        limits = {"limits": Limits(**sizes)} if sizes else {}
        self.net = Transport(self._driven(), group="demo", peers=self._peers(), **limits)
        self._spawn(self._run())

    def _peers(self) -> dict[int, str]:
        return self._world.addresses

    def _recover(self) -> Config:
        self._load(self._log.snapshot())
        return self._config()

    def _config(self, **more: Any) -> Config:
        return Config(id=self.id, storage=self._log, random=Random(self._world.random.random()), **more)

    def _initial_members(self) -> list[Peer]:
        """Return the list for `bootstrap`; it is empty on a node that joins."""
        count = self._options.founders
        return [Peer(id) for id in range(1, count + 1)] if self.id <= count else []

    def _make_node(self, config: Config) -> Any:
        node = RawNode(config) if self._recorder is None else self._recorder.make_node(config)
        if self._initial_members() and self._log.last_index() == 0:
            node.bootstrap(self._initial_members())
        return node

    def _driven(self) -> Any:
        """Return the node as `pyraft.io` takes it."""
        return self.node

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._world.start_task(work, self._process.context)

    # -- requests

    def write(self, tag: int, data: bytes) -> None:
        """Propose a write. It is acknowledged when this process applies it."""
        self.waiting.add(tag)
        self._spawn(self._request(lambda: self.node.propose(data)))

    def read(self, tag: int) -> None:
        context = self.reads.begin(tag)
        self._spawn(self._request(lambda: self.node.read_index(context)))

    def add_peer(self, id: int, address: str) -> None:
        async def add_peer() -> None:
            self.net.add_peer(id, address)

        self._spawn(add_peer())

    def change(self, change: AnyConfChange) -> None:
        self._spawn(self._request(lambda: self.node.propose_conf_change(change)))

    def transfer(self, target: int) -> None:
        async def transfer() -> None:
            self.node.transfer_leader(target)
            self.net.wake()

        self._spawn(transfer())

    async def _request(self, call: Callable[[], Any]) -> None:
        with suppress(ProposalDroppedError, ReadDroppedError):
            call()
        self.net.wake()

    # -- the loop

    async def _run(self) -> None:
        await self.net.start()
        if self._options.save_call != "save":
            self._watch_save_and_send()
        async for ready in self.net.readies(tick_seconds=TICK_SECONDS):
            await self._wait_for_disk(ready)
            if self._options.save_call == "save":
                self._save(ready)
                self._send(ready.messages)
            else:
                await self.net.save_and_send(ready, in_thread=self._options.save_call == "save_and_send in a thread")
            await self._after_sending(ready.messages)
            if ready.snapshot is not None:
                self._restore(ready.snapshot)
            for entry in ready.committed_entries:
                is_change = entry.type is not EntryType.EntryNormal
                self._apply(entry, self.node.apply_conf_change(decode_change(entry)) if is_change else None)
            self.reads.answer(ready.read_states, self.state)
            await self._between_steps()
            self.node.advance()
            self._after("advancing")
            self._snapshot_if_needed()

    async def _wait_for_disk(self, ready: Ready) -> None:
        """A slow `save` blocks the whole process."""
        if ready.must_sync and self._disk.slow_seconds:
            self._machine.pause()
            self._world.start_task(self._resume_after(self._draw_disk_seconds()))
            await asyncio.sleep(0)

    async def _resume_after(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self._world.loop.resume(self._process)

    def _draw_disk_seconds(self) -> float:
        return self._world.random.random() * (self._disk.slow_seconds or 0.004)

    async def _between_steps(self) -> None:
        """This loop awaits nothing within a Ready."""

    async def _after_sending(self, messages: list[Message]) -> None:
        await self._between_steps()

    def _after(self, step: str) -> None:
        """Die here, if a fault says so."""
        self._check_alive()
        if step == self._world.fatal_step:
            self._world.fatal_step = ""
            self._machine.kill(loses_power=self._world.random.random() < 0.5)
        if not self._process.call_system():
            self._world.note(f"node {self.id} died after {step}")
            self._world.count(f"deaths after {step}")
            raise KilledError

    def _check_alive(self) -> None:
        if not self._process.is_alive:
            raise KilledError

    # -- the steps

    def _watch_save_and_send(self) -> None:
        """Let the transport's own calls go through the steps below."""
        self._log.save = self._save_after_early_send
        self.net.send = self._send

    def _save_after_early_send(self, ready: Ready) -> None:
        self._check_alive()
        world = self._world
        if ready.entries and world.before_sync is not None:
            messages, writes = self._last_send
            is_handed = any(m.type is MessageType.MsgApp and ready.entries[0] in m.entries for m in messages)
            world.before_sync(self.id, is_handed and world.network.writes_by[self.id] > writes)
        self._save(ready)

    def _save(self, ready: Ready | LogWrite) -> None:
        self._check_alive()
        vote = self._disk.saved.hard_state.vote
        self._disk.save(ready, power_will_fail=self._process.loses_power)
        if ready.snapshot is not None:
            self._world.note(f"node {self.id} saved the leader's snapshot at {ready.snapshot.metadata.index}")
            self._after("saving a snapshot")
        elif self._disk.saved.hard_state.vote not in (0, vote):
            self._after("saving a vote")
        else:
            self._after("saving")

    def _send(self, messages: list[Message]) -> None:
        self._check_alive()
        self._last_send = (messages, self._world.network.writes_by[self.id])
        Transport.send(self.net, messages)
        self._world.network.traffic.note_handed(messages)
        self._world.checker.sent(self.id, messages)
        for m in messages:
            if m.snapshot is not None and self._world.on_snapshot_sent is not None:
                self._world.on_snapshot_sent(m.to)
        has_vote = any(m.type in (MessageType.MsgVote, MessageType.MsgVoteResp) for m in messages)
        self._after("sending a vote" if has_vote else "sending")

    def _load(self, snapshot: Snapshot) -> None:
        self._reach(State.of(snapshot), snapshot.metadata.conf_state)

    def _restore(self, snapshot: Snapshot) -> None:
        self._world.count("snapshots restored")
        if self.state.index == 0 and not self._initial_members():
            self._world.count("joiners that began with a snapshot")
        if self._options.snapshot_bytes:
            self._world.count("snapshots in several pieces")
        self._load(snapshot)
        self._after("restoring")

    def _apply(self, entry: Entry, changed: ConfState | None) -> None:
        if entry.index != self.state.index + 1:
            raise Violation("equal-states", f"node {self.id} gets entry {entry.index} after {self.state.index}")
        if changed is not None:
            self._world.note(f"node {self.id} applies {changed} at {entry.index}")
            if changed.learners:
                self._world.count("configurations with learners")
            if changed.voters_outgoing:
                self._world.count("joint configurations")
        self._reach(self.state.after(entry), self.conf_state if changed is None else changed)
        tag = tag_of(entry)
        if tag in self.waiting:
            self.waiting.remove(tag)
            self.last_acknowledged = max(self.last_acknowledged, tag)
            self._world.checker.acknowledged_write(tag, entry.index)
            self._world.note(f"node {self.id} acknowledges write {tag} at {entry.index}, term {entry.term}")
            self._world.count("large writes acknowledged" if len(entry.data) > 2**16 else "writes acknowledged")
        self._after("applying" if changed is None else "applying a change")

    def _reach(self, state: State, conf_state: ConfState) -> None:
        self._check_alive()
        self._world.checker.reached(self.id, state, conf_state)
        self.state = state
        self.conf_state = conf_state

    def _snapshot_if_needed(self) -> None:
        options = self._options
        self._check_applied()
        every = {} if options.every is None else {"every": options.every}
        if self._is_making_snapshot or not self._log.needs_snapshot(self._driven(), **every):
            return
        self._world.count("snapshots with every=" if every else "snapshots without every=")
        data = self.state.encode(options.snapshot_bytes)
        self._world.count(f"calls of {options.snapshot_call}")
        if options.snapshot_call != "make_snapshot":
            self._is_making_snapshot = True
            self._spawn(self._store_later(self._begin_snapshot(), self.state.index, self.conf_state, data))
        else:
            self._log.make_snapshot(self._driven(), data, **self._keep())
            self._note_snapshot(self.state.index, self.conf_state, data)

    def _check_applied(self) -> None:
        """Check the index and the configuration that a snapshot would get now, whether or not one is due."""
        index, conf_state = applied_of(self._driven())
        if index != self.state.index:
            raise Violation("equal-states", f"node {self.id} has applied {self.state.index}, and names {index}")
        if not index:
            return
        self._world.checker.reached(self.id, self.state, conf_state)
        if self.node.status().config.conf_state() != conf_state:
            self._world.count("received snapshots with other members that wait")

    def _begin_snapshot(self) -> Callable[[bytes], object]:
        if self._options.snapshot_call == "begin_snapshot":
            return partial(self._log.begin_snapshot(self._driven()), **self._keep())
        return partial(self._log.keep_snapshot, self.state.index, self.conf_state, **self._keep())

    async def _store_later(
        self, store: Callable[[bytes], object], index: int, conf_state: ConfState, data: bytes
    ) -> None:
        await asyncio.sleep(0.5 * self._world.random.random())
        self._is_making_snapshot = False
        try:
            store(data)
        except SnapshotOutOfDateError:
            if index >= self._disk.saved.snapshot.metadata.index or self._options.snapshot_call == "begin_snapshot":
                raise
        if index <= self._disk.saved.snapshot.metadata.index:
            return  # the leader's snapshot has arrived meanwhile
        if index < self.state.index:
            self._world.count("snapshots of an earlier state")
        self._note_snapshot(index, conf_state, data)

    def _keep(self) -> dict[str, int]:
        return {} if self._options.keep is None else {"keep": self._options.keep}

    def _note_snapshot(self, index: int, conf_state: ConfState, data: bytes) -> None:
        self._disk.note_snapshot(index, conf_state, data, self._options.keep or 0)
        self._world.note(f"node {self.id} made a snapshot at {index}")
        if self._world.random.random() < 0.05:
            self._disk.check_copy()
        self._after("making a snapshot")
