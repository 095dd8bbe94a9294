"""The Raft node: the Ready loop, and the requests that feed it. All of it runs in one asyncio event loop."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from typing import Final

from msgspec import msgpack

from pyraft import NodeProxy, RawNode, ReadState
from pyraft.io import SqliteStorage, Transport
from raftpb import ConfChange, ConfChangeType, Entry, EntryType, Snapshot, decode_conf_change

from .members import ChangeRefusedError, Members, parse_address
from .pending import TAG_BYTES, Batcher, Requests, UnavailableError
from .store import Command, Store, StoreCopy, make_command

TICK_SECONDS: Final = 0.1

_BATCH: Final = msgpack.Decoder(tuple[bytes, list[Command]])
"""The data of a normal entry: the tag of its request, and the commands."""
_CHANGE: Final = msgpack.Decoder(tuple[bytes, str | None])
"""The context of a membership change: the tag of its request, and the address of a member that is added."""
_SNAPSHOT: Final = msgpack.Decoder(tuple[StoreCopy, Members])


def change_context(address: str | None, tag: bytes = b"") -> bytes:
    """Return the context of a membership change, or of an initial member."""
    return msgpack.encode((tag, address))


class Node:
    """One member of the store. Its requests work on the leader and on followers, and raise UnavailableError."""

    def __init__(
        self, raft: RawNode | NodeProxy, storage: SqliteStorage, transport: Transport, snapshot_entries: int = 0
    ) -> None:
        self.raft = raft
        self.id = raft.basic_status().id
        self.store = Store({}, [])
        self.members = Members()
        self.applied = 0
        self.removed = asyncio.Event()
        """Is set when this node has learned of its own removal."""
        self._storage = storage
        self._transport = transport
        self._snapshot_policy = {"every": snapshot_entries} if snapshot_entries else {}
        self._storing: asyncio.Future[None] | None = None
        self._requests = Requests(transport.wake)
        self._writes = Batcher(self._write_batch)
        self._reads = Batcher(self._read_batch)
        self._confirmed_reads: list[ReadState] = []

    # -- The Ready loop

    async def run(self) -> None:
        """Drive the node until the transport is closed. If this raises, as on a full disk, end the process."""
        # After a restart, the node hands out the committed entries that follow the stored snapshot again.
        if not self._storage.snapshot().is_empty():
            self._restore(self._storage.snapshot())

        # The transport ticks the node, and passes it the messages that arrive.
        async for ready in self._transport.readies(TICK_SECONDS):
            # 1. Persist the snapshot, the entries and the vote, and send the messages.
            await self._transport.save_and_send(ready)

            # 2. Apply what is committed, which answers the writes.
            if ready.snapshot is not None:
                self._restore(ready.snapshot)
            for entry in ready.committed_entries:
                self._apply(entry)

            # 3. Answer the reads whose index is applied.
            self._answer_reads(ready.read_states)

            # 4. Tell the node that this Ready is done.
            self.raft.advance()

            self._snapshot_if_due()

        if self._storing is not None:
            await self._storing

    def _apply(self, entry: Entry) -> None:
        if entry.type is EntryType.EntryConfChange:
            self._apply_change(decode_conf_change(entry.data))
        elif entry.data:  # Each new leader appends an empty entry.
            tag, commands = _BATCH.decode(entry.data)
            self.store.apply(commands)
            self._requests.finish(tag)
        self.applied = entry.index

    def _apply_change(self, change: ConfChange) -> None:
        tag, address = _CHANGE.decode(change.context)
        try:
            members = self.members.changed(change.node_id, address)
        except ChangeRefusedError as error:  # Another change came first. Every member skips this one.
            self._requests.finish(tag, error)
        else:
            self.raft.apply_conf_change(change)
            self._set_members(members)
            self._requests.finish(tag)

    def _set_members(self, members: Members) -> None:
        self.members = members
        for id, address in members.addresses.items():
            self._transport.add_peer(id, address)
        for id in members.removed:
            self._transport.remove_peer(id)
        if self.id in members.removed:
            self.removed.set()

    def _answer_reads(self, confirmed: Sequence[ReadState]) -> None:
        reads = [*self._confirmed_reads, *confirmed]
        self._confirmed_reads = []
        for read in reads:
            if read.index <= self.applied:
                self._requests.finish(read.context[:TAG_BYTES])
            else:
                self._confirmed_reads.append(read)

    # -- Snapshots

    def _snapshot_if_due(self) -> None:
        """Copy the state here, and let a thread store it while the loop goes on."""
        if self._storing is not None:
            if not self._storing.done():
                return
            self._storing.result()  # This raises if the last one has failed.
        if self._storage.needs_snapshot(self.raft, **self._snapshot_policy):
            store_snapshot = self._storage.begin_snapshot(self.raft)
            state = (self.store.copy(), self.members)
            loop = asyncio.get_running_loop()
            self._storing = loop.run_in_executor(None, lambda: store_snapshot(msgpack.encode(state)))

    def _restore(self, snapshot: Snapshot) -> None:
        store_copy, members = _SNAPSHOT.decode(snapshot.data)
        self.store = Store(*store_copy)
        self._set_members(members)
        self.applied = snapshot.metadata.index

    # -- Writes

    async def put(self, key: bytes, value: bytes, request_id: bytes = b"") -> None:
        """Set a key, and return once that is applied. A retry with the same `request_id` is applied only once."""
        command = make_command(key, value, request_id)
        await self._writes.add(command, len(key) + len(value) + len(request_id))

    async def _write_batch(self, commands: list[Command]) -> None:
        def propose(tag: bytes) -> None:
            self.raft.propose(msgpack.encode((tag, commands)))

        await self._requests.run(propose, is_repeatable=False)

    # -- Reads

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of a key. The read is linearizable: it sees every write that ended before it began."""
        await self._reads.add(None)
        return self.store.values.get(key)

    async def _read_batch(self, _: list[None]) -> None:
        def ask_for_index(tag: bytes) -> None:
            self.raft.read_index(tag + os.urandom(8))  # Each attempt needs a context of its own.

        try:
            await self._requests.run(ask_for_index, is_repeatable=True)
        except UnavailableError:
            raise UnavailableError(may_still_happen=False) from None

    # -- Membership changes

    async def add_member(self, id: int, address: str) -> None:
        """Add a voter, and return once that is applied. Raises ValueError and ChangeRefusedError."""
        await self._change(ConfChangeType.ConfChangeAddNode, id, parse_address(address))

    async def remove_member(self, id: int) -> None:
        """Remove a member, and return once that is applied. Raises ValueError and ChangeRefusedError."""
        await self._change(ConfChangeType.ConfChangeRemoveNode, id, None)

    async def _change(self, kind: ConfChangeType, id: int, address: str | None) -> None:
        def propose(tag: bytes) -> None:
            self.raft.propose_conf_change(ConfChange(kind, id, change_context(address, tag)))

        if not 0 < id < 2**63:
            raise ValueError("a node id is a number from 1 to 2^63 - 1")
        await self._reads.add(None)  # The change is checked against the current members.
        if self.members.changed(id, address) != self.members:
            # A leader takes one change at a time, so this one is repeated until it is its turn.
            await self._requests.run(propose, is_repeatable=True)
