"""One simulated computer and the faults that can affect it, independent of the program it runs.

    start ─> a process runs ─> kill, or a scheduled crash ─> connections break, `on_death` ─> start ...

The machine's disk, clock and network address outlive its processes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar

from rafttest.virtual.network import VirtualNetwork
from rafttest.virtual.process import Process

T = TypeVar("T")


class Disk(Protocol):
    """The interface that a `VirtualMachine` needs from its disk."""

    slow_seconds: float
    """The maximum duration of a commit in seconds; 0 unless the disk is slow."""

    def lose_power(self) -> int:
        """Drop a random part of the unsynced writes, and return the number lost."""
        ...


class VirtualMachine:
    """A simulated computer with the network ID `number`. Without a `disk`, it stores nothing or uses real files."""

    def __init__(self, network: VirtualNetwork, number: int, disk: Disk | None = None, clock_rate: float = 1.0) -> None:
        self.network = network
        self.number = number
        self.disk = disk
        self.clock_rate = clock_rate
        """The clock's seconds per simulated second. A change takes effect at the next start."""
        self.process = Process(number)
        """The running process, or the most recent one if none is running."""
        self.process.die()
        self.lost_writes = 0
        """The number of writes that the disk lost in the most recent crash."""
        self.on_death: Callable[[], None] = lambda: None
        """Called after a process has died and the effects on the network and the disk have been applied."""

    @property
    def is_up(self) -> bool:
        """True while the machine's process is alive, even if paused."""
        return self.process.is_alive

    @property
    def is_paused(self) -> bool:
        return self.is_up and self.process.is_paused

    def start(self) -> Process:
        """Switch the machine on, and return a new process without tasks. A process that still runs is killed first."""
        if self.is_up:
            self.kill()
        self.process = Process(self.number, self.clock_rate)
        self.process.when_dead(self._after_death)
        self.network.light(self.number)
        return self.process

    def run(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` in the process. If the process dies, the task never ends."""
        return self.process.context.copy().run(self.network.loop.create_task, work)

    def kill(self, *, loses_power: bool = False) -> None:
        """Kill the process immediately, like SIGKILL.

        With `loses_power`, its connections go silent instead of being reset, and the disk loses unsynced data. Power
        can also fail while no process runs.
        """
        self.process.loses_power = loses_power
        if self.is_up:
            self.process.die()
        else:
            self._release()

    def _after_death(self) -> None:
        self._release()
        self.on_death()

    def _release(self) -> None:
        loses_power = self.process.loses_power
        self.network.end_process(self.process, loses_power)
        self.lost_writes = self.disk.lose_power() if loses_power and self.disk is not None else 0

    def pause(self) -> None:
        """Suspend the process, as SIGSTOP or a long garbage collection would. Its clock keeps running."""
        self.process.is_paused = True

    def resume(self) -> None:
        self.network.loop.resume(self.process)

    def slow_down_link(self, seconds: float) -> None:
        """Delay everything that the machine sends or receives by an extra `seconds`; 0 removes the delay."""
        self.network.link_seconds[self.number] = seconds

    @property
    def link_seconds(self) -> float:
        """The extra network delay in seconds set by `slow_down_link`; 0 if none."""
        return self.network.link_seconds.get(self.number, 0.0)

    def heal(self) -> None:
        """Resume the process if it is paused, and restore the normal speed of the link and the disk."""
        self.slow_down_link(0.0)
        if self.disk is not None:
            self.disk.slow_seconds = 0.0
        self.resume()
