"""Node: one machine with its disk, and the host processes that run on it, one after the other."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Any, Final, TypeVar, cast

from pyraft import Config, NodeProxy
from pyraft.host import (
    ClientServer,
    Group,
    GroupError,
    Host,
    HostOptions,
    Listener,
    Members,
    MemoryLog,
    SnapshotStore,
    cluster_id,
    serve_clients,
)
from pyraft.host.base.system import System
from pyraft.host.identity import group_number
from pyraft.host.log.interface import Record
from pyraft.host.replica.owned_state import OwnedState
from pyraft.host.runtime.rest import BEAT
from pyraft.host.snapshots.files import Files
from raftpb import Message
from rafttest.host_sim.checker.history import History
from rafttest.host_sim.checker.snapshots import find_damage, interrupted
from rafttest.host_sim.checker.watched_machine import Watched, watch
from rafttest.host_sim.cluster.watched_core import watch_core
from rafttest.host_sim.observer import HostObserver
from rafttest.host_sim.options import draw_timing
from rafttest.host_sim.simulation import GROUP, Simulation
from rafttest.host_sim.system.database import Database
from rafttest.host_sim.system.disk import VirtualDisk
from rafttest.host_sim.system.files import FilesOfProcess
from rafttest.host_sim.system.process import Process

T = TypeVar("T")

_PLACE: Final = 8
"""Bytes in front of an answer to a client elsewhere: how many requests the state holds."""


class ProcessDiedError(Exception):
    """The process died before it answered. The request may have taken effect or not."""


class NotUpError(Exception):
    """No process runs, or it does not serve yet. The request was not sent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """The configuration of a node: its address, and the founding members, or the members that it joins."""

    address: str
    founders: Mapping[int, str]
    join: tuple[str, ...] = ()


class _Events(Listener):
    """What a member says of its group."""

    def __init__(self, node: Node, group: str, process: Process) -> None:
        self._node = node
        self._group = group
        self._process = process

    def leader_started(self, term: int) -> None:
        """As Listener."""
        if self._process.is_alive:
            self._node.follow(self._group, self._node.id, term)

    def following_started(self, leader: int, term: int) -> None:
        """As Listener."""
        if self._process.is_alive:
            self._node.follow(self._group, leader, term)

    def members_changed(self, members: Members) -> None:
        """As Listener."""
        if self._process.is_alive and not self._node.is_mistaken:
            self._node.note_members(self._group, members)

    def snapshot_made(self, index: int) -> None:
        """As Listener."""
        self._count("snapshots made")

    def snapshot_installed(self, index: int) -> None:
        """As Listener."""
        self._count("snapshots installed")

    def _count(self, what: str) -> None:
        if self._process.is_alive:
            self._node.sim.count(what)


class Node:
    """See the module."""

    def __init__(self, sim: Simulation, id: int, start: Start) -> None:
        self.sim = sim
        self.id = id
        self.given = start
        self.groups: dict[str, tuple[int, ...]] = {GROUP: tuple(start.founders)}
        """The groups that it is to take part in, each with its founders; none for those that it joins."""
        self.process: Process | None = None
        self.host: Host | None = None
        """The host, once it runs."""
        self.files: FilesOfProcess | None = None
        """The snapshots, as the process has them."""
        self.is_ready = False
        """Its groups are open."""
        self.is_retired = False
        """It never runs again."""
        self.starts_left: int | None = None
        """With an old copy of its directory: the starts until it has as many as the original, and looks like it.
        None: it has its own.
        """
        self.lives = 0
        self._server: ClientServer | None = None
        self._random = Random(f"{sim.options.seed} node {id}")
        has_own_clock = "clocks" in sim.options.faults
        self._clock_rate = Random(f"{sim.options.seed} clock {id}").uniform(0.91, 1.09) if has_own_clock else 1.0
        self.disk = self.make_disk()
        self.backup: VirtualDisk | None = None
        """A copy of the directory from an earlier life."""

    @property
    def is_mistaken(self) -> bool:
        """Tell whether nobody may listen to it."""
        return self.id in self.sim.mistaken

    def make_disk(self) -> VirtualDisk:
        """Return an empty disk, for what it is given now."""
        sim, id, founders = self.sim, self.id, self.given.founders
        directory = self._random.getrandbits(61)
        founded = cluster_id("sim", founders) if founders else ""

        def make_store() -> MemoryLog:
            return MemoryLog(cluster="sim", cluster_id=founded, node=id, random=lambda _: directory)

        disk = VirtualDisk(id, self._random, sim.loop.spend, make_store)
        disk.wrote = self._note_writes
        disk.reverted = self._note_loss
        return disk

    def _note_writes(self, records: Sequence[Record]) -> None:
        if not self.is_mistaken:
            self.sim.logs.write(self.id, records)

    def _note_loss(self, commits: list[tuple[Record, ...]]) -> None:
        self.sim.logs.forget(self.id)
        for records in commits:
            self._note_writes(records)

    # -- its life

    def start(self) -> None:
        """Begin another life, unless one goes on."""
        if self.process is not None or self.is_retired or self.starts_left == 0:
            return
        if self.starts_left is not None:
            self.starts_left -= 1
        self.lives += 1
        if self.lives == 2 and "lose" in self.sim.options.faults:
            self.backup = self.disk.copy()
        process = self.process = Process(self.id, self._clock_rate)
        self.sim.network.light(self.id)
        self.sim.note(f"start {self.id}")
        process.when_dead(lambda: self._die(process))
        self.sim.begin(self._live(process), process)

    async def _live(self, process: Process) -> None:
        sim, given = self.sim, self.given
        tick_seconds, _ = draw_timing(sim.options, self.id, self.lives)
        options = HostOptions(
            cluster="sim",
            node=self.id,
            founders=given.founders,
            join=given.join,
            listen=given.address,
            advertise=given.address,
            client_address=self.client_address(),
            tick_seconds=tick_seconds,
            limits=sim.options.limits,
        )
        system = System(Random(self._random.getrandbits(64)), sim.network.make_socket)
        self.files = FilesOfProcess(self.disk.files, process)
        store, snapshots = self.disk.open(), SnapshotStore(cast(Files, self.files))
        if (problem := find_damage(store, snapshots)) and not self.is_mistaken:
            sim.report("H13", f"node {self.id}: {problem}")
        host = await Host.open(options, store=store, snapshots=snapshots, make_node=self._make_core, system=system)
        self.host = host
        if sim.observer is not None:
            self._watch_messages(host, sim.observer)
        if "notes" in sim.options.faults:
            self._lose_notes(host)
        host.failure.add_done_callback(lambda failed: self._fail(process, failed.result()))
        for name in list(self.groups):
            try:
                await self.open_group(name)
            except GroupError:  # it died while it destroyed it
                if name == GROUP:
                    raise
                del self.groups[name]
        self.is_ready = True
        sim.note(f"serve {self.id}")

    async def open_group(self, name: str) -> None:
        """Open a group, and the port for its clients; to be run by the process."""
        sim, process = self.sim, self.process
        assert self.host is not None
        assert process is not None
        history = History(lambda *_: None) if self.is_mistaken else sim.history(name)
        database = None
        if "durable" in sim.options.faults:
            database = Database(self.disk, name, process, lambda misuse: sim.report("H14", f"node {self.id}: {misuse}"))
        machine = watch(sim.application.make_machine(), history, process, database)
        group = await self.host.open_group(
            name,
            machine,
            founders=self.groups[name],
            options=draw_timing(sim.options, self.id, self.lives)[1],
            listener=_Events(self, name, process),
        )
        if name == GROUP and sim.options.remote_clients:

            def answer(query: bytes) -> bytes:
                return machine.place.to_bytes(_PLACE) + sim.application.answer(machine.inner, query)

            self._server = await serve_clients(group, self.client_address(), query=answer, system=self.host.system)

    async def close_group(self, name: str) -> None:
        """Close a group, and first its port; to be run by the process."""
        assert self.host is not None
        if name == GROUP and self._server is not None:
            await self._server.close()
        await self.host.close_group(name)

    def _make_core(self, config: Config) -> NodeProxy:
        observer = self.sim.observer

        def show(message: Message) -> None:
            main = self.host.groups.get(GROUP) if self.host is not None else None
            if observer is not None and main is not None and main.driver.node is core:
                observer.received(self.id, message)

        core = watch_core(config, self.sim.ask_to_read, None if observer is None else show)
        return core

    def _watch_messages(self, host: Host, observer: HostObserver) -> None:
        """Let `observer` see what members of the main group send."""
        send, main = host.send, group_number(GROUP)

        def watch(group: int, message: Message) -> None:
            if group == main:
                observer.sent(message)
            send(group, message)

        host.send = watch  # type: ignore[method-assign]

    def _lose_notes(self, host: Host) -> None:
        """Lose notes, as a connection does whose buffer is full; few beats, or no group would stay at rest."""
        sim, transport = self.sim, host._transport
        send, random = transport.send_note, Random(f"{sim.options.seed} notes {self.id} {self.lives}")

        def lose_some(id: int, kind: int, data: bytes) -> None:
            if sim.is_calm or random.random() > (0.05 if kind == BEAT else 0.3):
                send(id, kind, data)
            else:
                sim.count("notes lost")

        transport.send_note = lose_some  # type: ignore[method-assign]

    def client_address(self) -> str:
        """Return where it serves clients from elsewhere."""
        return f"{self.given.address.rpartition(':')[0]}:8000"

    def give(self, start: Start) -> None:
        """Let its next life begin with other options and an empty directory."""
        self.given = start
        self.groups = {GROUP: tuple(start.founders)}
        self.disk = self.make_disk()
        self.sim.logs.forget(self.id)

    def move(self, address: str) -> None:
        """Let its next life be somewhere else."""
        self.given = replace(self.given, address=address)

    def _fail(self, process: Process, error: BaseException) -> None:
        """Let the process end, as a service does whose host has failed."""
        if not (self.disk.has_failed or self.disk.has_refused):
            self.sim.report("H8", f"node {self.id} has failed, and its disk has not: {error!r}")
        self.sim.count("hosts that failed with their disk")
        process.die()

    def kill(self, *, loses_power: bool = False) -> None:
        """End the process in the midst of whatever it does."""
        if self.process is not None:
            self.process.loses_power = loses_power
            self.process.die()

    def retire(self) -> None:
        """Switch it off for ever."""
        self.is_retired = True
        self.kill()

    def _die(self, process: Process) -> None:
        """Clean up after a life that has ended; the next one begins by itself."""
        sim = self.sim
        sim.note(f"crash {self.id}{' with the power' if process.loses_power else ''}")
        sim.count("crashes")
        sim.count("crashes before the groups were open", int(not self.is_ready))
        if self.host is not None and not self.is_mistaken:
            for name, group in self.host.groups.items():
                if (leadership := group.driver.leadership).leader == self.id:
                    sim.lead(name, leadership.term, self.id)  # what it has sent may still arrive
        for point in interrupted(self.host) if self.host is not None else ():
            sim.count(point)
        if self.host is not None and any(group.driver.is_resting for group in self.host.groups.values()):
            sim.count("crashes beside members at rest")
        sim.network.end_process(process, process.loses_power)
        if process.loses_power:
            sim.count("commits lost with the power", self.disk.lose_power())
        self.check()
        self.process = self.host = None
        self.is_ready = False
        sim.later(0.05 if sim.is_calm else sim.soon(0.3), self.start)

    # -- what it says

    def machine(self, group: str) -> Watched | None:
        """Return the state machine of a group that is open here."""
        return machine_of(self.host.groups[group]) if self.host is not None and group in self.host.groups else None

    def check(self) -> None:
        """Look at what the node says of its groups and of the others."""
        if self.host is None or self.is_mistaken:
            return
        for name, group in self.host.groups.items():
            status = group.status()
            if status.differing:
                self.sim.report("H7", f"node {self.id} sees other states in group {name}: {status.differing}")
            if (status.waiting_requests or status.waiting_reads) and not status.why_waiting:
                self.sim.report("H9", f"requests wait on node {self.id}, and it does not say why")
            self.sim.count("groups at rest", int(group.driver.is_resting))
        for id, peer in self.host.peers().items():
            if not peer.connected and not peer.problem:
                self.sim.report("H9", f"node {self.id} does not reach node {id}, and does not say why")

    def follow(self, group: str, leader: int, term: int) -> None:
        """It takes `leader` for the leader of `term`."""
        sim = self.sim
        is_news = (group, term) not in sim.leaders  # what a node said before it was lost may still arrive
        if leader != self.id and (self.is_mistaken or (is_news and leader in sim.mistaken)):
            sim.report("H12", f"node {self.id} follows node {leader}; there by mistake: {sorted(sim.mistaken)}")
        if not self.is_mistaken:
            sim.note(f"follow {self.id} leader={leader} term={term} group={group}")
            sim.lead(group, term, leader)
            sim.count("elections", int(leader == self.id))

    def note_members(self, group: str, members: Members) -> None:
        """It has applied a change of the members."""
        sim = self.sim
        sim.count("joint configurations", int(members.is_joint))
        if group == GROUP and members.version > sim.members.version:
            sim.members = members
            sim.note(f"members {sorted(members.voters)} learners={sorted(members.learners)} version={members.version}")

    # -- what others ask of it

    def ask(self, work: Callable[[Host], Coroutine[Any, Any, T]]) -> asyncio.Future[T]:
        """Have the process do something; the future is done when it has, or when it has died. Raises NotUpError."""
        process, host = self.process, self.host
        if process is None or host is None or not self.is_ready:
            raise NotUpError
        answer: asyncio.Future[T] = self.sim.loop.create_future()

        def settle(task: asyncio.Task[T]) -> None:
            if answer.done():
                return
            if (error := task.exception()) is not None:
                answer.set_exception(error)
            else:
                answer.set_result(task.result())

        process.when_dead(lambda: None if answer.done() else answer.set_exception(ProcessDiedError()))
        task = process.context.copy().run(self.sim.loop.create_task, work(host))
        task.add_done_callback(settle, context=process.context.copy())
        return answer


def machine_of(group: Group) -> Watched:
    """Return the state machine of an open group."""
    machine = group.driver.state.machine
    if isinstance(machine, OwnedState):
        machine = machine.machine
    assert isinstance(machine, Watched)
    return machine
