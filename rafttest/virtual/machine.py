"""VirtualMachine: one computer of a simulation, and all that can happen to it. It does not know what program it runs.

    start ─> a process runs ─> kill, or it dies as it was doomed ─> connections break, `on_death` ─> start ...

Its disk, its clock and its place in the network outlive its processes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar

from rafttest.virtual.network import VirtualNetwork
from rafttest.virtual.process import Process

T = TypeVar("T")


class Disk(Protocol):
    """A disk, as a machine needs it."""

    slow_seconds: float
    """The longest time that a write takes."""

    def lose_power(self) -> int:
        """Lose some of what was not synced; return how many writes."""
        ...


class VirtualMachine:
    """See the module. `number` names it in the network. A machine without a `disk` keeps nothing, or has real files."""

    def __init__(self, network: VirtualNetwork, number: int, disk: Disk | None = None, clock_rate: float = 1.0) -> None:
        self.network = network
        self.number = number
        self.disk = disk
        self.clock_rate = clock_rate
        """The seconds of its clock in a second, from its next start on."""
        self.process = Process(number)
        """The process that runs, or else the last one."""
        self.process.die()
        self.lost_writes = 0
        """The writes that the disk has lost at the last death."""
        self.on_death: Callable[[], None] = lambda: None
        """Is called when a process has died, and the network and the disk have had the consequences."""

    @property
    def is_up(self) -> bool:
        """True while a process lives, also if it is paused."""
        return self.process.is_alive

    @property
    def is_paused(self) -> bool:
        """True while its process is paused."""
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
        """End the process at once, as SIGKILL does. `loses_power`: its connections fall silent instead of breaking, and
        the disk loses what was not synced. The power can also fail when no process runs.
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
        """Hold the process up, as SIGSTOP or a long garbage collection does. Its clock goes on."""
        self.process.is_paused = True

    def resume(self) -> None:
        """End a `pause`."""
        self.network.loop.resume(self.process)

    def slow_down_link(self, seconds: float) -> None:
        """Let all that it sends or receives take so much longer; 0 ends that."""
        self.network.link_seconds[self.number] = seconds

    @property
    def link_seconds(self) -> float:
        """What `slow_down_link` was given last."""
        return self.network.link_seconds.get(self.number, 0.0)

    def heal(self) -> None:
        """End a pause, and let the link and the disk be fast again."""
        self.slow_down_link(0.0)
        if self.disk is not None:
            self.disk.slow_seconds = 0.0
        self.resume()
