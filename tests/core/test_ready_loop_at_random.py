"""ReadyLoops keep what was applied through slow disks, losses, snapshots, pauses, membership changes and crashes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random

import pytest
from harness import change, config_of

from pyraft import (
    DrivenNode,
    Duties,
    LogWrite,
    MemoryStorage,
    Peer,
    ProposalDroppedError,
    RawNode,
    ReadDroppedError,
    ReadState,
    ReadyLoop,
)
from raftpb import ConfState, Entry, Message, Snapshot

IDS = (1, 2, 3)
CHANGES = ("l3", "v3", "l2 v3", "v2 v3", "v2 v3 l4", "v2 v3 r4")
"""Node 4 never runs."""


class Process(Duties):
    """One life of a node: its disk holds what was finished, `log`, and its state begins with the snapshot there."""

    def __init__(self, group: RandomGroup, id: int, log: MemoryStorage) -> None:
        self.group = group
        self.writes: list[LogWrite] = []
        self.state = log.snapshot().data.split()
        self.log = log
        self.unstored: list[LogWrite] = []
        """The writes from the oldest unfinished one on."""
        self.hard_state = log.initial_state()[0]
        """The last hard state of the writes before those."""
        applied = self.index = self.snapshot_index()
        self.node = RawNode(config_of(id, log, applied=applied, async_storage_writes=group.is_async, pre_vote=True))
        self.loop = ReadyLoop()
        self.driven: DrivenNode = self.loop.add(self.node, log, self)

    def snapshot_index(self) -> int:
        return self.log.snapshot().metadata.index

    def check_at_rest(self) -> None:
        """The log has the hard state of the finished writes, and the members are those of the applied index."""
        while self.unstored and self.unstored[0].is_finished:
            self.hard_state = self.unstored.pop(0).hard_state or self.hard_state
        assert self.log.initial_state()[0] == self.hard_state
        if not self.unstored:
            assert self.node.basic_status().hard_state == self.hard_state
        if self.index >= len(IDS):
            changed = max(index for index in self.group.members if index <= self.index)
            assert self.driven.applied_state() == (self.index, self.group.members[changed])

    def persist(self, write: LogWrite) -> None:
        self.unstored.append(write)
        if self.group.random.random() < 0.5:
            write.finish()
        else:
            self.writes.append(write)

    def channel(self, to: int) -> Callable[[list[Message]], object] | None:
        return self.group.wire.extend if to in IDS else None

    def restore(self, snapshot: Snapshot) -> None:
        assert not self.driven.is_paused
        self.state, self.index = snapshot.data.split(), snapshot.metadata.index

    def apply_change(self, entry: Entry, conf_state: ConfState, error: object) -> None:
        assert (entry.index, error) == (self.index + 1, None)
        if entry.index >= len(IDS):  # `bootstrap` puts all its changes into effect at once
            assert self.group.members.setdefault(entry.index, conf_state) == conf_state
        self.index = entry.index

    def apply(self, entries: list[Entry]) -> None:
        assert not self.driven.is_paused
        assert entries[0].index == self.index + 1
        if self.group.is_async and self.group.random.random() < 0.7:
            entries = entries[:1]
            self.driven.stop_applying_at(entries[0].index)
        self.index = entries[-1].index
        self.state += [entry.data for entry in entries if entry.data]
        self.group.check(self.state)

    def answer_reads(self, reads: Sequence[ReadState]) -> None:
        """A read sees all that anybody had applied when it was asked for."""
        assert not self.driven.is_paused
        for read in reads:
            assert len(self.state) >= int(read.context.split()[0])
        self.group.reads += len(reads)


class RandomGroup:
    """Three processes, and the messages between them; `applied` is the longest state that anybody had."""

    def __init__(self, seed: int, is_async: bool) -> None:
        self.random = Random(seed)
        self.is_async = is_async
        self.wire: list[Message] = []
        self.applied: list[bytes] = []
        self.members: dict[int, ConfState] = {}
        """The members after each change, by its index."""
        self.proposed = 0
        self.crashes = 0
        self.asked = self.reads = 0
        self.processes = {id: Process(self, id, MemoryStorage()) for id in IDS}
        for process in self.processes.values():
            process.node.bootstrap([Peer(id) for id in IDS])

    def check(self, state: list[bytes]) -> None:
        common = min(len(state), len(self.applied))
        assert state[:common] == self.applied[:common]
        self.applied = max(self.applied, state, key=len)[:]

    def step(self, *, is_calm: bool) -> None:
        """Something happens to one of them; nothing bad if `is_calm`."""
        random = self.random
        id = random.choice(IDS)
        process = self.processes[id]
        event = random.random()
        if event < 0.3:
            process.loop.tick()
        elif event < 0.5:
            self.proposed += 1
            with suppress(ProposalDroppedError):
                process.node.propose(b"%d" % self.proposed)
        elif event < 0.7:
            random.shuffle(process.writes)
            while process.writes:
                process.writes.pop().finish()
        elif event < 0.73 and not process.writes and process.driven.applied > process.snapshot_index() + 5:
            # The disk works in order: what was to be written before is there.
            process.driven.make_snapshot(b" ".join(process.state), keep=random.randrange(4))
        elif event < 0.76:
            process.driven.pause_applying()
        elif event < 0.86:
            process.driven.resume_applying()
        elif event < 0.91:
            self.asked += 1
            with suppress(ReadDroppedError):
                process.node.read_index(b"%d %d" % (len(self.applied), self.asked))
        elif event < 0.915 and not is_calm:
            self.crashes += 1
            self.processes[id] = Process(self, id, process.log)
        elif event > 0.97:
            with suppress(ProposalDroppedError):
                process.node.propose_conf_change(change(random.choice(CHANGES)))
        process = self.processes[id]
        if not process.loop.run(random.choice((1, 2, 100))) and not process.driven.is_paused:
            process.check_at_rest()
        for _ in range(random.randrange(8)):
            if self.wire:
                m = self.wire.pop(random.randrange(len(self.wire)))
                if is_calm or random.random() < 0.9:
                    self.processes[m.to].driven.receive([m])


@pytest.mark.parametrize("is_async", [False, True], ids=["advance", "asynchronous writes"])
def test_nodes_store_their_hard_state_and_agree_on_entries_and_members_in_a_short_random_run(is_async: bool) -> None:
    group = RandomGroup(1, is_async)
    for _ in range(1000):
        group.step(is_calm=False)
    assert group.crashes > 0
    assert len(group.applied) > 10
    assert len(group.members) > 2


@pytest.mark.long
@pytest.mark.parametrize("is_async", [False, True], ids=["advance", "asynchronous writes"])
@pytest.mark.parametrize("seed", range(6))
def test_applied_entries_survive_random_crashes_and_message_loss(seed: int, is_async: bool) -> None:
    group = RandomGroup(seed, is_async)
    for _ in range(4500):
        group.step(is_calm=False)
    assert group.crashes > 5
    assert len(group.applied) > 20
    assert group.reads > 20
    assert len(group.members) > 3
    before = group.applied[:]
    for _ in range(3000):
        group.step(is_calm=True)
    assert group.applied[: len(before)] == before
    assert len(group.applied) > len(before)
    for process in group.processes.values():
        process.driven.resume_applying()
        process.loop.run()
    assert all(len(process.state) > len(before) for process in group.processes.values())
