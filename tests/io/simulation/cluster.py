"""Cluster: the machines of a run, their restarts, and the clients' writes."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

from rafttest.host_sim.system.machine import VirtualMachine

from .disk import Disk
from .programs import PROGRAM_CLASSES, Tutorial
from .state import command, members_of
from .world import World


class Cluster:
    """A process that dies is started again. A removed member runs on, since nobody may have told it."""

    def __init__(self, world: World, home: Path) -> None:
        self.machines: dict[int, VirtualMachine] = {}
        self.programs: dict[int, Tutorial] = {}
        """Those that run."""
        self.last_tag = 0
        self._disks: dict[int, Disk] = {}
        self._world = world
        self._home = home

    def add_machine(self) -> int:
        """Start a node with an empty disk, and return its id."""
        world, id = self._world, len(self.machines) + 1
        self._disks[id] = Disk(self._home / f"node-{id}", world.random, world.count)
        self.machines[id] = VirtualMachine(world.network, id, self._disks[id])
        self.machines[id].on_death = partial(self._on_death, id)
        if world.options.narrow_bytes_per_second and id % 3 == 1:
            world.network.bytes_per_second[id] = world.options.narrow_bytes_per_second
        self._start(id)
        return id

    def _start(self, id: int) -> None:
        self._world.note(f"node {id} starts")
        machine = self.machines[id]
        process = machine.start()
        program = PROGRAM_CLASSES[self._world.options.program](self._world, machine, self._disks[id])
        process.context.copy().run(program.start)
        self.programs[id] = program

    def _on_death(self, id: int) -> None:
        kind = "power losses" if self.machines[id].process.loses_power else "kills"
        self._world.note(f"node {id} is down ({kind})")
        self._world.count(kind)
        del self.programs[id]
        self._world.start_task(self._restart(id))

    async def _restart(self, id: int) -> None:
        random = self._world.random
        await asyncio.sleep(random.choice((0.02, 0.5, 3.0)) * random.random())
        self._start(id)

    def close(self) -> None:
        for disk in self._disks.values():
            disk.close()

    def members(self) -> list[int]:
        """Return the members, as the node knows them that has applied most."""
        return members_of(self._world.checker.conf_state)

    def leader(self) -> Tutorial | None:
        """Return the running leader of the highest term, if there is one."""
        statuses = {id: program.node.status() for id, program in self.programs.items()}
        leaders = [(status.hard_state.term, id) for id, status in statuses.items() if status.soft_state.leader == id]
        return self.programs[max(leaders)[1]] if leaders else None

    def write(self, program: Tutorial | None = None, size: int = 0) -> None:
        """Propose a write at `program`, or at any running member."""
        running = [self.programs[id] for id in self.members() if id in self.programs]
        if program is None and running:
            program = self._world.random.choice(running)
        if program is not None:
            self.last_tag += 1
            program.write(self.last_tag, command(self.last_tag, size))

    async def keep_writing(self) -> None:
        """Write until this is cancelled."""
        while True:
            await asyncio.sleep(self._world.random.expovariate(1 / self._world.options.write_seconds))
            self.write()
