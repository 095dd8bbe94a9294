"""The faults that any machine can have, and the loop that repeatedly injects them and a simulator's own faults.

    for each kind, independently:  wait a random time ─> inject the fault ─> wait ...  until the faults end

A simulator subclasses FaultLoop. The subclass lists the machines, restarts dead ones, and adds faults specific to its
program. A row added to COMMON_FAULTS applies to every simulator.

The order of random draws determines what a seed does, and the planted bugs of `sim-host` depend on that order.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.network import VirtualNetwork
from rafttest.virtual.process import outside

Cause = Callable[[], object]
"""A function that injects a fault. If it returns a coroutine, the next fault of that kind waits for it to finish."""


class FaultLoop(ABC):
    """Base class that injects faults at random times. `pace` scales all its times, for clusters with longer ticks."""

    pause_seconds = 0.5
    """The mean duration of a process pause."""

    def __init__(self, network: VirtualNetwork, random: Random, pace: float = 1.0) -> None:
        self._network = network
        self._random = random
        self._pace = pace
        self._has_ended = False
        self._tasks: list[asyncio.Task[None]] = []
        self._causes: dict[str, tuple[Cause, float]] = {}
        for name, fault in COMMON_FAULTS.items():
            self.add(name, partial(fault.cause, self), fault.mean_seconds)

    # -- hooks for subclasses

    @abstractmethod
    def machines(self) -> list[VirtualMachine]:
        """Return the machines that faults may target, whether they are up or not."""

    @abstractmethod
    def note(self, text: str) -> None:
        """Add an event to the trace."""

    @abstractmethod
    def count(self, point: str) -> None:
        """Count a coverage point."""

    @abstractmethod
    def create_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` outside all simulated processes. An exception from it must end the run."""

    def choose(self) -> VirtualMachine | None:
        """Return a machine that is up, for the next fault; None if there is none."""
        up = self._up()
        return self._random.choice(up) if up else None

    def leader(self) -> VirtualMachine | None:
        """Return the machine of a leader, if one is known. Half of the network partitions isolate that machine."""
        return None

    def expect_death(self, machine: VirtualMachine) -> None:  # noqa: B027
        """Prepare for the imminent death of the machine's process. Unless overridden, `on_death` must restart it."""

    def is_over(self) -> bool:
        """Return True once the fault phase has ended, so that no new fault may start."""
        return self._has_ended

    # -- the loop

    def add(self, name: str, cause: Cause, mean_seconds: float = 2.0) -> None:
        """Register a kind of fault, with the mean time between two occurrences."""
        self._causes[name] = (cause, mean_seconds)

    def begin(self, names: Iterable[str], mean_seconds: Mapping[str, float] | None = None) -> None:
        """Start injecting the named kinds of faults. `mean_seconds` overrides their mean intervals.

        Names without a registered function are skipped: they denote conditions that last for the whole run.
        """
        for name in names:
            if name in self._causes:
                cause, usual = self._causes[name]
                self.repeat(cause, (mean_seconds or {}).get(name, usual))

    def repeat(self, cause: Cause, mean_seconds: float) -> None:
        """Call `cause` at random intervals until the faults end, regardless of which faults the seed enables."""
        self.run_beside(self._repeat(cause, mean_seconds))

    async def _repeat(self, cause: Cause, mean_seconds: float) -> None:
        while True:
            await self.wait(mean_seconds)
            if self.is_over():
                return
            result = cause()
            if isinstance(result, Coroutine):
                await result

    async def end(self) -> None:
        """Stop injecting faults, wait for those in progress, and heal the network and all machines."""
        self._has_ended = True
        while running := [task for task in self._tasks if not task.done()]:
            await asyncio.wait(running)
        self._network.heal()
        for machine in self.machines():
            machine.heal()

    def run_beside(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a part of a fault in the background. `end` waits for it."""
        self._tasks.append(self.create_task(work))

    def draw_seconds(self, mean: float) -> float:
        """Return a random duration whose mean is about `mean` seconds times `pace`."""
        return self._pace * min(self._random.expovariate(1.0 / mean), 4.0 * mean)

    async def wait(self, mean: float) -> None:
        """Sleep for a random duration whose mean is about `mean` seconds times `pace`."""
        await asyncio.sleep(self.draw_seconds(mean))

    def _later(self, seconds: float, call: Callable[[], object]) -> None:
        self._network.loop.call_later(seconds, call, context=outside())

    def _up(self) -> list[VirtualMachine]:
        return [machine for machine in self.machines() if machine.is_up]

    # -- the common faults

    def crash(self) -> None:
        """Kill a random process: immediately, between two upcoming steps, or in the middle of a step."""
        machine = self.choose()
        if machine is None:
            return
        self.expect_death(machine)
        where = self._random.random()
        if where < 0.2:
            machine.kill()
        elif where < 0.6:
            machine.process.doom_after_steps(self._random.randint(1, 60))
        else:
            machine.process.doom_after_calls(self._random.randint(1, 10))
            self.count("crashes in the midst of a step")

    def lose_power(self) -> None:
        """Cut a random machine's power between two of its upcoming steps."""
        machine = self.choose()
        if machine is None:
            return
        self.expect_death(machine)
        machine.process.loses_power = True
        machine.process.doom_after_steps(self._random.randint(1, 60))

    def reload(self, machine: VirtualMachine, origin: str) -> None:
        """Sometimes kill a process that has just `made` or `installed` a snapshot, so that its successor loads it."""
        share = 0.5 if origin == "installed" else 0.15  # Snapshots are made far more often than installed.
        if self.is_over() or self._random.random() >= share:
            return
        self.expect_death(machine)
        machine.process.loses_power = self._random.random() < 0.4
        machine.process.doom_after_steps(self._random.randint(1, 30))

    def pause(self, machine: VirtualMachine | None = None) -> None:
        """Suspend a process for a while, as during the live migration of a virtual machine."""
        machine = machine or self.choose()
        if machine is None or not machine.is_up:
            return
        self.note(f"pause {machine.number}")
        self.count("processes paused")
        machine.pause()
        # Resume the process, not the machine, which by then may run another process that is itself paused.
        resume = partial(self._network.loop.resume, machine.process)
        self._later(self.draw_seconds(self.pause_seconds), resume)

    def cut(self, machine: VirtualMachine | None = None) -> None:
        """Temporarily partition `machine` (by default a leader or random machines) from the rest, one way or both."""
        random = self._random
        numbers = [one.number for one in self._up()]
        if len(numbers) < 2 or self.is_over():
            return
        machine = machine or random.choice((None, self.leader()))
        if machine is not None:
            side = {machine.number}
        else:
            size = random.randint(1, len(numbers) // 2)
            side = set(random.sample(numbers, size))
        outwards = {(one, other) for one in side for other in numbers if other not in side}
        inwards = {(other, one) for one, other in outwards}
        directions = random.choice((outwards | inwards, outwards, inwards))
        if directions is outwards or directions is inwards:
            self.count("one-way partitions")
        self.note(f"cut {sorted(directions)}")
        self._network.cut |= directions
        seconds = self.draw_seconds(random.choice((0.5, 2.0)))
        self._later(seconds, partial(self._network.open, directions))

    def slow_link(self) -> None:
        """Temporarily add latency to the traffic of one machine or of all machines."""
        machines = self.machines()
        delay = self._pace * self._random.choice((0.05, 0.2, 0.5, 1.0, 2.0))
        self.count("links slowed down")
        if self._random.random() >= 0.3:
            machines = [self._random.choice(machines)]
        for machine in machines:
            self.note(f"slow {machine.number} latency={delay}")
            machine.slow_down_link(delay)
            self._later(2 * delay + self.draw_seconds(1.5), partial(machine.slow_down_link, 0.0))

    def slow_disk(self) -> None:
        """Temporarily slow down the commits to one machine's disk."""
        machine = self.choose()
        if machine is None or machine.disk is None:
            return
        disk = machine.disk
        disk.slow_seconds = self._pace * self._random.choice((0.05, 0.5, 2.0))
        self.count("disks slowed down")
        seconds = self.draw_seconds(1.0)
        self._later(seconds, partial(setattr, disk, "slow_seconds", 0.0))
        self._network.loop.note_delay(seconds + disk.slow_seconds)


@dataclass(frozen=True, slots=True)
class CommonFault:
    """A kind of fault that every simulator has. A simulator may override its `mean_seconds` and `share`."""

    cause: Callable[[FaultLoop], None]
    mean_seconds: float
    """The mean time between two faults of this kind."""
    share: float
    """The fraction of seeds that enable this fault."""


COMMON_FAULTS: Final[Mapping[str, CommonFault]] = {
    "crash": CommonFault(FaultLoop.crash, 2.5, 0.6),
    "power": CommonFault(FaultLoop.lose_power, 3.0, 0.5),
    "pause": CommonFault(FaultLoop.pause, 3.0, 0.5),
    "cut": CommonFault(FaultLoop.cut, 2.5, 0.6),
    "slow-link": CommonFault(FaultLoop.slow_link, 4.0, 0.25),
    "slow-disk": CommonFault(FaultLoop.slow_disk, 4.0, 0.25),
}
COMMON_SHARES: Final[Mapping[str, float]] = {name: fault.share for name, fault in COMMON_FAULTS.items()}
"""Each common fault's `share`. A simulator's fault table starts with these rows."""
