"""`python -m benchmarks.service`: what a typed command costs beside `propose` with bytes, and PySyncObj beside both.

Three processes on this machine, compiled as in the wheel and on uvloop. Each has one host with two groups: a
`pyraft.service`, and a state machine of bytes that does the same. The callers are tasks of the leader; they write 16
bytes to one of 1,000 keys, to each group in turn. Then three processes of PySyncObj get the same load. pyraft syncs
every write to a disk; PySyncObj syncs nothing.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import json
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any, Final

import msgspec

from benchmarks import builds
from pyraft.host import Group, HostError, Request, new_event_loop
from pyraft.processes import Child, Supervisor, free_ports
from pyraft.service import Service, Settings, State, command

TARGET: Final = 0.7
WAITING: Final = (1, 256)
KEYS: Final = [f"key-{number:04}" for number in range(1000)]
VALUE: Final = bytes(16)

Write = Callable[[str], Awaitable[object]]
Rates = dict[str, dict[str, list[float]]]
"""Writes a second in each round, by the number of callers and the way."""


class Typed(State):
    """Values by key."""

    values: dict[str, bytes] = msgspec.field(default_factory=dict)

    @command
    def put(self, key: str, value: bytes) -> int:
        """Write a value; return the number of keys."""
        self.values[key] = value
        return len(self.values)


class Plain:
    """The same, by hand."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """See StateMachine."""
        replies = []
        for request in requests:
            key, _, value = request.data.partition(b" ")
            self.values[key] = value
            replies.append(b"%d" % len(self.values))
        return replies

    def capture(self) -> Callable[[], bytes]:
        """See StateMachine."""
        data = msgspec.msgpack.encode(self.values)
        return lambda: data

    def install(self, data: bytes) -> None:
        """See StateMachine."""
        self.values = msgspec.msgpack.decode(data)


async def rate(write: Write, waiting: int, seconds: float) -> float:
    """Return the writes a second of so many callers, each of which waits for its answer."""
    numbers, begin = count(), time.perf_counter()

    async def caller() -> None:
        while time.perf_counter() < begin + seconds:
            await write(KEYS[next(numbers) % len(KEYS)])

    await asyncio.gather(*(caller() for _ in range(waiting)))
    return next(numbers) / (time.perf_counter() - begin)


async def measure(ways: dict[str, Write], options: argparse.Namespace) -> None:
    """Measure the ways in turn, in changing order, and write the rates to a file."""
    rates: Rates = {str(waiting): {name: [] for name in ways} for waiting in WAITING}
    for write in ways.values():
        await rate(write, max(WAITING), options.seconds / 4)
    for turn in range(options.rounds):
        for waiting in WAITING:
            for name in sorted(ways, reverse=turn % 2 == 1):
                rates[str(waiting)][name].append(found := await rate(ways[name], waiting, options.seconds))
                print(f"round {turn + 1} of {options.rounds}, {waiting} waiting, {name}: {found:,.0f}", file=sys.stderr)
    unfinished = options.directory / "rates.part"
    unfinished.write_text(json.dumps(rates))
    unfinished.replace(options.directory / "rates.json")


async def _lead(group: Group) -> None:
    while group.leader != 1:
        with suppress(HostError):
            await group.read()
            await group.transfer(1)
        await asyncio.sleep(0.1)


async def run_pyraft(options: argparse.Namespace) -> None:
    """Be a node; the first one measures."""
    founders = dict(enumerate(options.addresses, 1))
    settings = Settings(node=options.node, founders=founders, data_dir=options.directory / str(options.node))
    async with Service(Typed, settings=settings) as service:
        plain = await service.node.host.open_group("plain", Plain())
        if options.node == 1:
            await asyncio.gather(_lead(plain), _lead(service.node.group))
            ways: dict[str, Write] = {
                "bytes": lambda key: plain.propose(b"%b %b" % (key.encode(), VALUE)),
                "typed": lambda key: service.call(Typed.put, key, VALUE),
            }
            await measure(ways, options)
        raise await service.node.host.failure


async def run_pysyncobj(options: argparse.Namespace) -> None:
    """Be a node; the first leader measures."""
    from benchmarks.cluster_load.nodes.pysyncobj_node import Store

    own, loop = options.addresses[options.node - 1], asyncio.get_running_loop()
    store = Store(own, [one for one in options.addresses if one != own], options.directory / f"journal-{options.node}")

    async def write(key: str) -> None:
        done: asyncio.Future[Any] = loop.create_future()
        store.write(key, VALUE, callback=lambda _, failure: loop.call_soon_threadsafe(done.set_result, failure))
        if failure := await done:
            raise RuntimeError(f"PySyncObj has failed a write: {failure}")

    while not (store.isReady() and str(store._getLeader()) == own):
        await asyncio.sleep(0.1)
    await measure({"PySyncObj": write}, options)
    await asyncio.Future()


def run_cluster(system: str, modules: Sequence[Path], options: argparse.Namespace) -> Rates:
    """Start three nodes, and return what one of them has measured. Raises NodeDiedError, TimeoutError."""
    environment = {"PYTHONPATH": os.pathsep.join(map(str, modules))}
    with tempfile.TemporaryDirectory(dir=options.directory) as folder:
        line = [sys.executable, "-P", "-m", "benchmarks.service", "--system", system, "--directory", folder]
        line += ["--rounds", str(options.rounds), "--seconds", str(options.seconds), "--addresses"]
        line += [f"127.0.0.1:{port}" for port in free_ports(3)]
        result, end = Path(folder) / "rates.json", time.monotonic() + 120 + 8 * options.rounds * options.seconds
        children = {id: Child([*line, "--node", str(id)], environment=environment) for id in (1, 2, 3)}
        with Supervisor(children) as nodes:
            nodes.start_all()
            while not result.exists() and time.monotonic() < end:
                nodes.check()
                time.sleep(0.2)
            nodes.stop_all()
        if not result.exists():
            raise TimeoutError(f"{system} has not finished")
        rates: Rates = json.loads(result.read_text())
        return rates


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table; return 1 if a typed command misses the target."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7, help="the medians are of so many (default: 7)")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement (default: 2)")
    parser.add_argument("--directory", type=Path, help="for the logs: its disk decides what a sync costs")
    parser.add_argument("--interpreted", action="store_true", help="do not compile, and do not build uvloop")
    parser.add_argument("--system", help=argparse.SUPPRESS)
    parser.add_argument("--node", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--addresses", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.rounds < 1 or not options.seconds > 0:
        parser.error("expected --rounds and --seconds above 0")
    if options.node:
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(run_pyraft(options) if options.system == "pyraft" else run_pysyncobj(options))
    options.directory = options.directory and options.directory.resolve()
    build = "interpreted" if options.interpreted else "compiled"
    print(f"pyraft is {build}; a first build takes some minutes", file=sys.stderr)
    try:
        modules = (builds.ROOT,) if options.interpreted else (builds.core(), builds.ROOT, builds.uvloop())
    except builds.NotBuiltError as error:
        print(f"{error}\n--interpreted needs no build", file=sys.stderr)
        return 2
    ours = run_cluster("pyraft", modules, options)
    theirs = run_cluster("pysyncobj", modules, options) if importlib.util.find_spec("pysyncobj") else None
    print(f"\nWrites a second, medians of {options.rounds} rounds; pyraft is {build}.")
    print(f"| waiting | bytes | typed | typed / bytes (target {TARGET}) | PySyncObj, nothing synced |")
    print("|---|---|---|---|---|")
    ratios = []
    for waiting, rates in ours.items():
        ratios.append(statistics.median(one / other for one, other in zip(rates["typed"], rates["bytes"], strict=True)))
        plain, typed = (f"{statistics.median(rates[name]):,.0f}" for name in ("bytes", "typed"))
        peer = f"{statistics.median(theirs[waiting]['PySyncObj']):,.0f}" if theirs else "not installed"
        print(f"| {waiting} | {plain} | {typed} | {ratios[-1]:.2f} | {peer} |")
    return 0 if min(ratios) >= TARGET else 1


if __name__ == "__main__":
    sys.exit(main())
