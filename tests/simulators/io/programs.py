"""The variants of the plain program. Each follows a page of the manual."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from pyraft import (
    Config,
    DrivenNode,
    Duties,
    LogWrite,
    ProposalDroppedError,
    RawNode,
    ReadState,
    Ready,
    ReadyLoop,
    aio,
)
from raftpb import ConfState, Entry, Message, Snapshot

from .options import TICK_SECONDS
from .plain import Plain
from .state import State


class Durable(Plain):
    """The same loop with a durable state machine, which restarts as docs/ready.md says."""

    def _recover(self) -> Config:
        self._reach(*self._disk.load_state())
        snapshot = self._log.snapshot()
        if snapshot.metadata.index > self.state.index:
            self._world.count("durable states behind the snapshot at a start")
            self._load(snapshot)
        elif snapshot.metadata.index < self.state.index:
            self._world.count("durable states ahead of the snapshot at a start")
        return self._config(applied=self.state.index, conf_state=self.conf_state if self.state.index else None)

    def _reach(self, state: State, conf_state: ConfState) -> None:
        super()._reach(state, conf_state)
        self._disk.commit_state(state, conf_state)


class Aio(Plain):
    """The variant with `pyraft.aio`. Messages and proposals reach the node between the steps of a Ready."""

    def _make_node(self, config: Config) -> aio.Node:
        if self._recorder is not None:
            return aio.Node(config, super()._make_node(config))
        if self._log.last_index() or self._log.initial_state()[0].term:
            return aio.restart_node(config)
        return aio.start_node(config, self._initial_members()) if self._initial_members() else aio.join_node(config)

    async def _request(self, call: Callable[[], Any]) -> None:
        with suppress(ProposalDroppedError, TimeoutError):
            async with asyncio.timeout(3):
                await call()

    async def _wait_for_disk(self, ready: Ready) -> None:
        if ready.must_sync:
            await asyncio.sleep(self._draw_disk_seconds())

    async def _between_steps(self) -> None:
        if self._world.random.random() < 0.2:
            await asyncio.sleep(0.005 * self._world.random.random())

    async def _after_sending(self, messages: list[Message]) -> None:
        """Often wait for the leader's answer while this node is behind, so that snapshots arrive within a Ready."""
        is_behind = self.state.index + 3 < self._world.checker.newest.index
        if is_behind and messages and self._world.random.random() < 0.5:
            await asyncio.sleep(5 * self._options.latency)
        else:
            await self._between_steps()


class Driven(Plain, Duties):
    """A ReadyLoop, as docs/ready.md describes it. Its LogWrites are saved later, in order."""

    def _config(self, **more: Any) -> Config:
        return super()._config(async_storage_writes=self._options.async_writes)

    def _make_node(self, config: Config) -> RawNode:
        node = super()._make_node(config)
        self._writes: asyncio.Queue[LogWrite] = asyncio.Queue()
        self._ready_loop = ReadyLoop()
        self._driven_node = self._ready_loop.add(node, None, self)
        return node

    def _driven(self) -> DrivenNode:
        return self._driven_node

    async def _run(self) -> None:
        await self.net.start()
        self._spawn(self._save_writes())
        now = self._world.loop.time
        due = now() + TICK_SECONDS
        while True:
            if now() >= due:
                due = now() + TICK_SECONDS
                self._ready_loop.tick()
            self._ready_loop.run()
            self._after("advancing")
            self._snapshot_if_needed()
            await self.net.wait(due - now())

    async def _save_writes(self) -> None:
        while True:
            write = await self._writes.get()
            await asyncio.sleep(self._draw_disk_seconds())
            self._save(write)
            write.finish()
            self.net.wake()

    def persist(self, write: LogWrite) -> None:
        self._writes.put_nowait(write)

    def channel(self, to: int) -> Callable[[list[Message]], None]:
        return self._send

    def send_snapshot(self, message: Message) -> None:
        self._send([message])

    def restore(self, snapshot: Snapshot) -> None:
        self._restore(snapshot)

    def apply(self, entries: list[Entry]) -> None:
        for entry in entries:
            self._apply(entry, None)

    def answer_reads(self, reads: Sequence[ReadState]) -> None:
        self._check_alive()
        self.reads.answer(reads, self.state)

    def apply_change(self, entry: Entry, conf_state: ConfState, error: Exception | None) -> None:
        self._apply(entry, conf_state)


PROGRAM_CLASSES: Final = {
    "plain": Plain,
    "durable": Durable,
    "aio": Aio,
    "ready-loop": Driven,
}
