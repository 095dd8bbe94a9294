"""Cluster: the machines of a run, their restarts and moves, and the clients' requests."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path

from rafttest.virtual.machine import VirtualMachine

from .disk import Disk
from .plain import Plain
from .programs import PROGRAM_CLASSES
from .recorder import Recorder
from .state import command, members_of
from .world import World


class Cluster:
    """A process that dies is started again. A removed member runs on, since nobody may have told it."""

    def __init__(self, world: World, home: Path) -> None:
        self.machines: dict[int, VirtualMachine] = {}
        self.programs: dict[int, Plain] = {}
        """Those that run."""
        self.last_tag = 0
        self.disks: dict[int, Disk] = {}
        self.recorders: dict[int, Recorder] = {}
        self._stopped: set[int] = set()
        self._world = world
        self._home = home

    def add_machine(self) -> int:
        """Start a node with an empty disk, and return its id."""
        world, id = self._world, len(self.machines) + 1
        self.disks[id] = Disk(self._home / f"node-{id}", world.random, world.count, is_strict=world.options.is_strict)
        if id in world.options.recorded:
            self.recorders[id] = Recorder(self._home / f"recording-{id}", world.count)
        self.machines[id] = VirtualMachine(world.network, id, self.disks[id])
        self.machines[id].on_death = partial(self._on_death, id)
        if world.options.narrow_bytes_per_second and id % 3 == 1:
            world.network.bytes_per_second[id] = world.options.narrow_bytes_per_second
        self.start(id)
        return id

    def start(self, id: int) -> None:
        self._world.note(f"node {id} starts")
        self._stopped.discard(id)
        machine = self.machines[id]
        process = machine.start()
        program = PROGRAM_CLASSES[self._world.options.program](
            self._world, machine, self.disks[id], self.recorders.get(id)
        )
        process.context.copy().run(program.start)
        self.programs[id] = program

    def stop(self, id: int, *, loses_power: bool = False) -> None:
        """Kill a running node, and leave it down until `start`."""
        self._stopped.add(id)
        self.machines[id].kill(loses_power=loses_power)

    async def move(self, id: int) -> None:
        """Restart a running node at another address, and tell the others. The old address never answers again."""
        world = self._world
        host, port = world.addresses[id].split(":")
        self.stop(id, loses_power=world.random.random() < 0.3)
        world.network.make_socket(socket.AF_INET).bind((host, int(port)))
        await asyncio.sleep(world.random.uniform(0.1, 1.5))
        world.addresses[id] = f"{host}:{int(port) + 100}"
        world.note(f"node {id} moves to {world.addresses[id]}")
        for program in self.programs.values():
            program.add_peer(id, world.addresses[id])
        self.start(id)

    def _on_death(self, id: int) -> None:
        kind = "power losses" if self.machines[id].process.loses_power else "kills"
        self._world.note(f"node {id} is down ({kind})")
        self._world.count(kind)
        del self.programs[id]
        if id not in self._stopped:
            self._world.start_task(self._restart(id))

    async def _restart(self, id: int) -> None:
        random = self._world.random
        await asyncio.sleep(random.choice((0.02, 0.5, 3.0)) * random.random())
        self.start(id)

    def close(self) -> None:
        for disk in self.disks.values():
            disk.close()
        for recorder in self.recorders.values():
            recorder.close()

    def members(self) -> list[int]:
        """Return the members, as the node knows them that has applied most."""
        return members_of(self._world.checker.conf_state)

    def leader(self) -> Plain | None:
        """Return the running leader of the highest term, if there is one."""
        statuses = {id: program.node.status() for id, program in self.programs.items()}
        leaders = [(status.hard_state.term, id) for id, status in statuses.items() if status.soft_state.leader == id]
        return self.programs[max(leaders)[1]] if leaders else None

    def write(self, program: Plain | None = None, size: int = 0) -> int:
        """Propose a write at `program`, or at any running member. Return its tag."""
        self.last_tag += 1
        if program := program or self._any_member():
            data = command(self.last_tag, size)
            self._world.network.traffic.note_write(data)
            program.write(self.last_tag, data)
        return self.last_tag

    def read(self, program: Plain | None = None) -> int:
        """Begin a read at `program`, or at any running member. Return its tag."""
        self.last_tag += 1
        if program := program or self._any_member():
            self._world.network.traffic.note_read()
            program.read(self.last_tag)
        return self.last_tag

    def _any_member(self) -> Plain | None:
        running = [self.programs[id] for id in self.members() if id in self.programs]
        return self._world.random.choice(running) if running else None

    async def repeat(self, request: Callable[[], int], mean_seconds: float) -> None:
        """Make a request now and then, until this is cancelled."""
        while True:
            await asyncio.sleep(self._world.random.expovariate(1 / mean_seconds))
            request()
