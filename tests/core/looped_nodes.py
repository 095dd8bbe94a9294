"""Nodes in a ReadyLoop, and applications that note which of their duties are called."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import pytest
from harness import change, config_of

from pyraft import (
    AbortedRead,
    ConfChangeError,
    DrivenNode,
    Duties,
    LogWrite,
    MemoryStorage,
    Peer,
    RawNode,
    ReadState,
    ReadyLoop,
    RefusedConfChange,
    Role,
    SoftState,
    UnavailableError,
)
from raftpb import ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot
from raftpb.codec import encode_conf_change_v2
from raftpb.message import SnapshotMetadata

MODES = pytest.mark.parametrize("is_async", [False, True], ids=["advance", "asynchronous writes"])


class App(Duties):
    """Notes which duties are called, and does them; messages go where `nodes` says, or nowhere."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.writes: list[LogWrite] = []
        self.is_slow = False
        """Writes are finished by the test."""
        self.nodes: dict[int, RawNode] = {}
        self.sent: list[Message] = []
        self.asked: list[int] = []
        """Whose channels the loop has asked for."""
        self.state: list[bytes] = []
        self.changes: list[tuple[int, ConfState, ConfChangeError | None]] = []
        self.roles: list[Role] = []
        self.refused: list[RefusedConfChange] = []
        self.aborted: list[AbortedRead] = []
        self.reads: list[tuple[bytes, int]] = []

    def channel(self, to: int) -> Callable[[list[Message]], object] | None:
        self.asked.append(to)

        def send(messages: list[Message]) -> None:
            assert {m.to for m in messages} == {to}
            self.calls.append("send")
            self.sent += messages
            for m in messages if to in self.nodes else ():
                self.nodes[to].step(m)

        return send

    def restore(self, snapshot: Snapshot) -> None:
        self.calls.append("restore")
        self.state = snapshot.data.split()

    def apply(self, entries: list[Entry]) -> None:
        self.calls.append("apply")
        self.state += [entry.data for entry in entries if entry.data]

    def apply_change(self, entry: Entry, conf_state: ConfState, error: ConfChangeError | None) -> None:
        self.calls.append("apply_change")
        self.changes.append((entry.index, conf_state, error))

    def change_role(self, soft_state: SoftState) -> None:
        self.calls.append("change_role")
        self.roles.append(soft_state.role)

    def refuse_changes(self, refused: Sequence[RefusedConfChange]) -> None:
        self.calls.append("refuse_changes")
        self.refused += refused

    def abort_reads(self, reads: Sequence[AbortedRead]) -> None:
        self.calls.append("abort_reads")
        self.aborted += reads

    def answer_reads(self, reads: Sequence[ReadState]) -> None:
        self.calls.append("answer_reads")
        self.reads += [(read.context, len(self.state)) for read in reads]


class DurableApp(App):
    """The same with a disk."""

    def persist(self, write: LogWrite) -> None:
        self.calls.append("persist")
        self.writes.append(write)
        if not self.is_slow:
            write.finish()


class OwnStorage:
    """A Storage of the application, with a snapshot at index 1 and nothing after it; it may break."""

    is_broken = False

    def initial_state(self) -> tuple[HardState, ConfState]:
        return HardState(1, 0, 1), ConfState((1, 2, 3))

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        raise UnavailableError

    def term(self, index: int, /) -> int:
        return 1

    def first_index(self) -> int:
        if self.is_broken:
            raise OSError("the disk is gone")
        return 2

    def last_index(self) -> int:
        return 1

    def snapshot(self) -> Snapshot:
        return Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 1, 1))


class Lone:
    """One node in a loop, member of a group of `voters`; the test plays the others."""

    def __init__(self, app: App, voters: Sequence[int] = (1, 2, 3), *, is_async: bool = False, **knobs: Any) -> None:
        self.app = app
        self.log = MemoryStorage()
        self.log.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState(tuple(voters)), 1, 1)))
        self.log.set_hard_state(HardState(1, 0, 1))
        self.node = RawNode(config_of(1, self.log, async_storage_writes=is_async, **knobs))
        self.loop = ReadyLoop()
        self.driven = self.loop.add(self.node, self.log, app)
        self.loop.run()

    def append(self, *data: bytes, commit: int = 1) -> None:
        """Node 2, which leads in term 2, appends entries after what is here."""
        last = self.log.last_index()
        entries = [Entry(index=last + 1 + place, term=2, data=one) for place, one in enumerate(data)]
        self.node.step(
            Message(
                MessageType.MsgApp, 1, 2, 2, self.log.term(last), last, entries, commit=min(commit, last + len(data))
            )
        )

    def take(self, *messages: Message) -> None:
        """Receive messages, and do all the work."""
        self.driven.receive(list(messages))
        assert self.loop.run() is False


def snapshot_at(index: int, voters: Sequence[int] = (1, 2, 3)) -> Snapshot:
    """A snapshot of term 2, from which an App restores the state [b"restored"]."""
    return Snapshot(b"restored", SnapshotMetadata(ConfState(voters), index, 2))


def change_at(index: int, text: str) -> Entry:
    """An entry of term 2 with a membership change such as `v4 r3`."""
    return Entry(EntryType.EntryConfChangeV2, 2, index, encode_conf_change_v2(change(text)))


class Group:
    """Nodes 1..n in one loop, each with an App, or of the kind that `kinds` names; node 1 leads."""

    def __init__(
        self, count: int = 3, kinds: Mapping[int, type[App]] | None = None, *, is_async: bool = False, **knobs: Any
    ) -> None:
        self.loop = ReadyLoop()
        self.apps: dict[int, App] = {}
        self.driven: dict[int, DrivenNode] = {}
        self.logs: dict[int, MemoryStorage] = {}
        self.nodes: dict[int, RawNode] = {}
        self.knobs = {"async_storage_writes": is_async, **knobs}
        for id in range(1, count + 1):
            self.add(id, (kinds or {}).get(id, App)()).bootstrap([Peer(one) for one in range(1, count + 1)])
        self.loop.run()
        self.nodes[1].campaign()
        self.loop.run()
        assert self.apps[1].roles[-1] is Role.StateLeader

    def add(self, id: int, app: App) -> RawNode:
        self.logs[id], self.apps[id] = MemoryStorage(), app
        self.nodes[id] = RawNode(config_of(id, self.logs[id], **self.knobs))
        app.nodes = self.nodes
        self.driven[id] = self.loop.add(self.nodes[id], self.logs[id], app)
        return self.nodes[id]

    def write(self, *data: bytes) -> None:
        for one in data:
            self.nodes[1].propose(one)
        self.loop.run()

    def tick(self, count: int) -> None:
        for _ in range(count):
            self.loop.tick()
            self.loop.run()
