"""SimulatedCluster: a virtual cluster whose network and members change, and whose snapshots are all checked."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

from msgspec.structs import astuple

from pyraft.disk.files import Files
from pyraft.disk.interface import Record, Write
from pyraft.host import GroupOptions, LogStore, MemoryLog, SnapshotStore, backup
from pyraft.host.snapshots import new_directory
from pyraft.service import Service, Settings
from pyraft.service.statemachine import snapshots
from pyraft.service.statemachine.machine import Machine
from pyraft.service.statemachine.schema import Schema
from pyraft.service.store import snapshot
from pyraft.service.store.state import StoreState
from rafttest.seeds import scratch
from rafttest.service.cluster import Cluster, ClusterNode, _Loop
from rafttest.virtual.disk import VirtualDisk
from tests.simulators.service.invariants import Checker
from tests.simulators.service.options import Options


class SimulatedCluster(Cluster):
    """A virtual cluster with changing members and checked snapshots.

    It is the only cluster on its loop, so each node's machine number equals its node ID.
    """

    def __init__(self, service: Service, checker: Checker, random: Random, options: Options) -> None:
        self.latency = options.latency
        """The one-way network delay in seconds."""
        self.late: dict[int, float] = {}
        """The extra delay in seconds of all traffic to a machine, by machine number."""
        self.is_changing = False
        """True while the membership is being changed, or a backup is being restored."""
        self.before_restore: Callable[[], None] = lambda: None
        self.after_restore: Callable[[int], None] = lambda _: None
        """Called with the backup's index after a restore has dropped the later `entries`. `before_restore` runs
        before.
        """
        self.installed: set[ClusterNode] = set()
        """The nodes that have stored a snapshot received from a leader."""
        self._slowed: set[int] = set()
        """The machines whose slow link or disk may still be delaying work."""
        self._checker = checker
        self._tick = options.tick
        self._replayed: dict[int, tuple[int, Machine]] = {}
        """For each node ID, the index of its last snapshot, and a state machine that has replayed the log up to it."""
        loop = cast(_Loop, asyncio.get_running_loop())
        loop.latency = lambda _, to: self.latency + self.late.get(to, 0.0)
        loop.thread_seconds = lambda: random.random() * options.thread_seconds
        group = GroupOptions(
            election_ticks=5,
            request_seconds=2.0 * options.pace,
            snapshot_entries=options.snapshot_entries,
            catch_up_entries=3,
        )
        super().__init__(loop, service, options.nodes, group, replay=False)
        self.network = loop.net
        self.entries = self._history.entries
        """The requests that any node has applied, by log index."""
        self.members = list(self)
        """The nodes that are members or are joining, and have not been shut down permanently."""
        for node in self:
            self._check_snapshots_of(node)

    def _settings(self, id: int, **more: Any) -> Settings:
        return super()._settings(id, tick_seconds=self._tick, **more)

    async def start(self) -> None:
        """Start all members at the same time."""
        await asyncio.gather(*(node.restart() for node in self.members))

    def note_slow_disks(self) -> None:
        """Record which disks are slow. Call this when a disk slows down, since a write may outlast the fault."""
        self._slowed.update(one.id for one in self.members if one._vm.disk.slow_seconds)

    def working_members(self) -> list[ClusterNode]:
        """Return the leader, followed by its followers that have no fault themselves or on their link to it.

        The list is empty if there is no leader, or it has a fault or is stopping. Call this at least once per tick.
        """
        if self._loop.now >= self._loop.late_until:
            self._slowed.clear()
        self._slowed.update(machine for machine, seconds in self.network.link_seconds.items() if seconds)
        delayed = self._slowed.union(self.late)
        sound = [one for one in self.members if one.is_up and not one._vm.is_paused and one.id not in delayed]
        leader = self._leader()
        if leader is None or leader not in sound or leader.node._stopping is not None:
            return []
        working = [leader]
        for one in sound:
            follows = (one.node.group.leader, one.node.group.term) == (leader.id, leader.node.group.term)
            is_linked = self.network.cut.isdisjoint({(one.id, leader.id), (leader.id, one.id)})
            if one is not leader and follows and is_linked and not one.node.group.closed:
                working.append(one)
        return working

    def new_joiner(self, service: Service) -> ClusterNode:
        """Add and return a node that will join the cluster, without starting it."""
        id = len(self) + 1
        settings = self._settings(id, join=[one.settings.listen for one in self.members])
        node = self._nodes[id] = ClusterNode(self, service, settings)
        self._check_snapshots_of(node)
        self.members.append(node)
        return node

    # -- restores

    def restore(self, archive: bytes) -> StoreState:
        """Replace the stopped members with a new cluster at the same addresses, restored from `archive`.

        Return the built-in store (keys and locks) that the new cluster starts with.
        """
        founders = {node.id: node.settings.listen for node in self.members}
        with scratch.directory("sim-host-") as directory:
            path = Path(directory, "backup")
            path.write_bytes(archive)
            index = backup.verify(path).index
            for old in self.members:
                node = self._nodes[old.id] = ClusterNode(self, old.service, self._settings(old.id, founders=founders))
                node.clock_rate = old.clock_rate
                self._fill_disk(node, path)
                self._check_snapshots_of(node)
        self.members = [self[id] for id in founders]
        self.before_restore()
        for lost in [later for later in self._history.entries if later > index]:
            del self._history.entries[lost]
        self.after_restore(index)
        self._replayed.clear()
        machine = self._replay(self.members[0], index)
        self._replayed.clear()  # The check of the next snapshot must not apply more entries to this machine.
        return _store_of(machine)

    def _fill_disk(self, node: ClusterNode, path: Path) -> None:
        """Run the real `backup.restore`, but write the log and the snapshots to the node's virtual disk."""
        files = node._vm.disk.files

        def open_log(directory: Path, **identity: Any) -> LogStore:
            directory.mkdir()
            (directory / "raft.mark").touch()  # A restore ends by moving this file.
            number = self._loop.random.getrandbits(61)
            make_log = partial(MemoryLog, random=lambda _: number, **identity)
            node._vm.disk = VirtualDisk(node.id, self._loop.random, self._loop.spend, make_log)
            node._vm.disk.files = files
            return node._vm.disk.open()

        settings, directory = node.settings, path.with_name(f"node-{node.id}")
        with (
            patch.object(backup, "find_kind", lambda _: SimpleNamespace(open=open_log)),
            patch.object(new_directory, "snapshots_in", lambda _: _snapshots_of(node)),
        ):
            founders = settings.host_options().founders
            backup.restore(path, directory, cluster=settings.cluster, node=node.id, founders=founders)

    # -- snapshots

    async def look_for_snapshot_problems(self) -> None:
        """Poll the nodes until cancelled, and report a P14 violation if one has a snapshot problem."""
        while True:
            await asyncio.sleep(5 * self._tick)
            for node in self.members:
                if node.is_up and (problem := node.node.group.status().snapshot_problem):
                    self._checker.report("P14", f"node {node.id} reports: {problem}")

    def _check_snapshots_of(self, node: ClusterNode) -> None:
        node._vm.disk.wrote = partial(self._check_snapshots, node)

    def _check_snapshots(self, node: ClusterNode, records: Sequence[Record]) -> None:
        """Compare each snapshot in `records` with the state from replaying the log up to its index (P14)."""
        for record in records:
            if isinstance(record, Write) and record.snapshot is not None:
                index = record.snapshot.metadata.index
                loaded = Machine(self._newest_schema())
                with _snapshots_of(node).open(record.group, record.snapshot) as reader:
                    data = reader.read("state")
                try:
                    loaded.install(data)
                except ValueError as error:
                    self._checker.report(
                        "P14", f"the snapshot of node {node.id} at index {index} does not load: {error}"
                    )
                    return
                got, expected = _contents(loaded), _contents(self._replay(node, index))
                for name in (name for name in expected if got[name] != expected[name]):
                    detail = f"has the {name} {got[name]}; the log gives {expected[name]}"
                    self._checker.report("P14", f"the snapshot of node {node.id} at index {index} {detail}")
                applied = node.node.group.status().applied if node.is_up else 0
                if any(later in self._history.entries for later in range(index + 1, applied + 1)):
                    self._checker.note(f"snapshot {index}", "commands during a snapshot")
                if node.is_up and applied < index:
                    self.installed.add(node)
                self._note_thresholds(loaded)

    def _note_thresholds(self, loaded: Machine) -> None:
        pairs = _store_of(loaded).keys.pairs
        if len(pairs) > 1 and sum(len(key) + len(pair[0]) for key, pair in pairs.items()) > snapshot._PIECE_BYTES:
            self._checker.note("pieces", "snapshots with keys in several pieces")
        if any(isinstance(field, list) and len(field) > snapshots._SLICE for field in astuple(loaded.states[""])):
            self._checker.note("slices", "snapshots with a field in slices")

    def _newest_schema(self) -> Schema:
        return max((node.service.schema for node in self), key=lambda schema: schema.versions.newest)

    def _replay(self, node: ClusterNode, index: int) -> Machine:
        reached, machine = self._replayed.get(node.id, (0, None))
        if machine is None or reached > index or machine.schema is not self._newest_schema():
            reached, machine = 0, Machine(self._newest_schema())
        entries = self._history.entries
        machine.apply([request for one in range(reached + 1, index + 1) for request in entries.get(one, ())])
        self._replayed[node.id] = (index, machine)
        return machine


def _snapshots_of(node: ClusterNode) -> SnapshotStore:
    return SnapshotStore(cast(Files, node._vm.disk.files))


def _store_of(machine: Machine) -> StoreState:
    return next(state for state in machine.states.values() if isinstance(state, StoreState))


def _contents(machine: Machine) -> dict[str, object]:
    """Return the replicated state by name, for comparison. This relies neither on `capture` nor on the digest alone."""
    store = _store_of(machine)
    return {
        "state": machine.states[""],
        "keys": {key: pair[:2] for key, pair in store.keys.pairs.items()},
        "history": list(store.keys.history.events),
        "leases": [(sorted(one.rows()), sorted(one.batch()[1])) for one in (store.leases, store.holds)],
        "queues": store.queues,
        "turns": store.turns,
        "version and level": (machine.version, machine.format_level),
        "digest": machine.digest(is_whole=True).hex(),
    }
