"""What a simulated process gets in place of the standard library's clocks, random numbers, threads and sockets.

Code outside the simulated processes, such as another thread of the test runner, keeps the real functions. Everything is
put back when the run ends, however it ends.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any, Final
from unittest.mock import patch

from rafttest.loop_sim.event_loop import REPLACE_IT, USE_STREAMS
from rafttest.loop_sim.node import NodeProcess
from rafttest.loop_sim.simulation import Simulation
from rafttest.virtual.process import PROCESS, Process

Substitute = Callable[..., Any]
"""A replacement function. It takes the calling node, the real function, and the arguments of the call."""

_EPOCH: Final = 1_800_000_000.0
_SKEW_SECONDS: Final = 0.43
"""Each machine's wall clock is this many seconds ahead of the previous machine's."""

_USE_EXECUTOR: Final = "Pass the work to asyncio.to_thread or loop.run_in_executor, and await it."
_REFUSED: Final = (
    (threading.Thread, "start", "starts a thread", _USE_EXECUTOR),
    (threading.Condition, "wait", "waits for another thread", "Await the result in the event loop instead."),
    (socket.socket, "__init__", "opens a real socket", USE_STREAMS),
    (socket, "getaddrinfo", "asks a name server", USE_STREAMS),
    (subprocess.Popen, "__init__", "starts a process", REPLACE_IT),
    (os, "fork", "starts a process", REPLACE_IT),
)


class Patches(ExitStack):
    """Replaces functions for the simulated `processes`, until the block ends."""

    def __init__(self, processes: Mapping[Process | None, NodeProcess]) -> None:
        super().__init__()
        self._processes = processes

    def substitute(self, owner: object, name: str, replacement: Substitute) -> None:
        """Send the calls of `owner.name` that come from a simulated process to `replacement`."""
        real, processes = getattr(owner, name), self._processes

        def call(*arguments: Any, **options: Any) -> Any:
            node = processes.get(PROCESS.get())
            return real(*arguments, **options) if node is None else replacement(node, real, *arguments, **options)

        self.enter_context(patch.object(owner, name, call))


def replace_stdlib(patches: Patches, sim: Simulation) -> None:
    """Replace the standard library's sources of nondeterminism."""
    _seed_random_numbers(patches, sim)
    _replace_clocks(patches, sim)
    _contain_process(patches, sim)
    _capture_logs(patches)
    for owner, name, action, advice in _REFUSED:
        patches.substitute(owner, name, partial(_refuse, sim, action, advice))


def _refuse(sim: Simulation, action: str, advice: str, *_: object, **__: object) -> None:
    sim.report.refuse(action, advice)


def _seed_random_numbers(patches: Patches, sim: Simulation) -> None:
    entropy = random.Random(f"{sim.options.seed} entropy")

    def seed(_: NodeProcess, real: Any, generator: random.Random, a: Any = None, version: int = 2) -> None:
        real(generator, entropy.getrandbits(64) if a is None else a, version)

    patches.callback(random.setstate, random.getstate())
    random.seed(entropy.getrandbits(64))
    patches.substitute(random.Random, "seed", seed)
    for owner, name in ((os, "urandom"), (random, "_urandom")):  # SystemRandom and `secrets` use the second.
        patches.substitute(owner, name, lambda _, __, size: entropy.randbytes(size))


def _replace_clocks(patches: Patches, sim: Simulation) -> None:
    loop = sim.loop

    def sleep(_: NodeProcess, __: Any, seconds: float) -> None:
        if loop.job is None:
            sim.report.refuse("calls time.sleep in the event loop", "Use `await asyncio.sleep` instead.")
        loop.spend(seconds)

    def in_nanoseconds(clock: Substitute, *arguments: Any) -> int:
        return int(clock(*arguments) * 1e9)

    clocks: dict[str, Substitute] = {
        "time": lambda node, _: _EPOCH + loop.now + _SKEW_SECONDS * node.id,
        "monotonic": lambda *_: loop.time(),
        "perf_counter": lambda *_: loop.time(),
    }
    for name, clock in clocks.items():
        patches.substitute(time, name, clock)
        patches.substitute(time, f"{name}_ns", partial(in_nanoseconds, clock))
    patches.substitute(time, "sleep", sleep)


def _contain_process(patches: Patches, sim: Simulation) -> None:
    """Isolate process-wide calls (signals, exit, fsync) so that they affect neither other nodes nor the test runner."""
    loop = sim.loop

    def close_generator(generator: AsyncGenerator[Any, Any]) -> None:
        if not sim.report.is_over:
            loop.create_task(generator.aclose())

    def set_handler(_: NodeProcess, __: Any, number: int, handler: Any) -> Any:
        if callable(handler):
            loop.add_signal_handler(number, handler, number, None)
        return signal.SIG_DFL

    patches.substitute(asyncio, "all_tasks", lambda node, *_, **__: node.tasks())
    patches.substitute(signal, "signal", set_handler)
    patches.substitute(os, "_exit", lambda _, __, status: sys.exit(status))
    for name in ("fsync", "fdatasync"):
        if hasattr(os, name):
            patches.substitute(os, name, lambda node, *_: node.disk.wait_for_sync(node.process))
    patches.callback(sys.set_asyncgen_hooks, *sys.get_asyncgen_hooks())
    sys.set_asyncgen_hooks(firstiter=None, finalizer=close_generator)
    # Garbage collection would run finalizers at times that the seed does not determine.
    if gc.isenabled():
        patches.callback(gc.enable)
        gc.disable()


def _capture_logs(patches: Patches) -> None:
    def handle(node: NodeProcess, _: Any, __: logging.Logger, record: logging.LogRecord) -> None:
        node.logged(record)

    patches.substitute(logging.Logger, "callHandlers", handle)
    patches.substitute(logging, "basicConfig", lambda *_, **__: None)
