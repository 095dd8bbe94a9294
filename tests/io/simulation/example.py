"""Example: the node of examples/own_loop as a program of the simulator. It runs its own loop, and is only watched."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from zlib import crc32

from examples.own_loop.members import ChangeRefusedError
from examples.own_loop.node import Node, change_context
from examples.own_loop.pending import UnavailableError
from pyraft import Config, Peer, Ready
from pyraft.io import SqliteStorage, Transport
from raftpb import AnyConfChange, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, Snapshot

from .state import State, tag_in
from .tutorial import Tutorial


class Example(Tutorial):
    """Each wrapper calls the real method, and then checks the outcome or lets the process die."""

    def start(self) -> None:
        super().start()
        self._watch_save_and_send()
        self.net.save_and_send = self._save_and_send_slowly
        self._log.keep_snapshot = self._keep_snapshot
        self._example = Node(self.node, self._log, self.net, self._options.every or 0)
        self._example._apply = self._watch_apply
        self._example._restore = self._watch_restore
        self._example._snapshot_if_due = self._watch_end_of_ready

    def _recover(self) -> Config:
        return self._config()

    def _founders(self) -> list[Peer]:
        return [Peer(peer.id, change_context(self._world.addresses[peer.id])) for peer in super()._founders()]

    def _peers(self) -> dict[int, str]:
        """As `--cluster` lists them. The addresses of later members must come from the log."""
        last = max(self.id, self._options.founders)
        return {id: address for id, address in self._world.addresses.items() if id <= last}

    async def _run(self) -> None:
        await self.net.start()
        await self._example.run()

    # -- requests

    async def ask(self, request: Callable[[Node], Awaitable[Any]], seconds: float) -> Any:
        """Make a request from outside the process. Raises UnavailableError, also if no answer comes in time."""
        answer = self._world.loop.create_future()

        async def serve() -> None:
            try:
                answer.set_result(await request(self._example))
            except UnavailableError as error:
                answer.set_result(error)

        self._spawn(serve())
        await asyncio.wait([answer], timeout=seconds)
        outcome = answer.result() if answer.done() else UnavailableError(may_still_happen=True)
        if isinstance(outcome, UnavailableError):
            raise UnavailableError(outcome.may_still_happen)
        return outcome

    def change(self, change: AnyConfChange) -> None:
        """The example has only voters and single steps, so several steps become requests that compete."""
        for step in change.changes if isinstance(change, ConfChangeV2) else [change]:
            self._spawn(self._change(step.type, step.node_id))

    async def _change(self, kind: ConfChangeType, id: int) -> None:
        with suppress(UnavailableError, ChangeRefusedError):
            if kind is ConfChangeType.ConfChangeRemoveNode:
                await self._example.remove_member(id)
                self._world.count("members removed")
            elif id not in self.conf_state.voters:
                await self._example.add_member(id, self._world.addresses[id])
                self._world.count("members added")

    # -- the wrappers

    async def _save_and_send_slowly(self, ready: Ready, **options: Any) -> None:
        await self._wait_for_disk(ready)
        await Transport.save_and_send(self.net, ready, **options)

    def _keep_snapshot(self, index: int, conf_state: ConfState, data: bytes, keep: int = 0) -> None:
        SqliteStorage.keep_snapshot(self._log, index, conf_state, data, keep)
        if index < self.state.index:
            self._world.count("snapshots of an earlier state")
        self._note_snapshot(index, conf_state, data)

    def _watch_apply(self, entry: Entry) -> None:
        self._check_alive()
        before = self._example.store.values.copy()
        Node._apply(self._example, entry)
        tags = [tag_in(value) for key, value in self._example.store.values.items() if value != before.get(key)]
        self._world.history.applied(self.id, entry.index, tags)
        self._compare_state()
        self._world.note(f"node {self.id} applies {crc32(entry.data):08x} at {entry.index}, with the writes {tags}")
        self._after("applying" if entry.type is EntryType.EntryNormal else "applying a change")

    def _watch_restore(self, snapshot: Snapshot) -> None:
        self._world.count("snapshots restored" if self.state.index else "starts from a snapshot")
        Node._restore(self._example, snapshot)
        self._compare_state()
        self._after("restoring")

    def _watch_end_of_ready(self) -> None:
        self._after("advancing")
        self._check_applied()
        Node._snapshot_if_due(self._example)

    def _compare_state(self) -> None:
        values, request_ids = self._example.store.copy()
        members = self._example.members
        digest = crc32(b",".join([*values, *values.values(), *request_ids]))
        digest = crc32(repr((sorted(members.addresses.items()), sorted(members.removed))).encode(), digest)
        self._reach(State(self._example.applied, digest), ConfState(sorted(members.addresses)))
