"""`python -m benchmarks.service`: what a typed command costs beside `propose` with bytes, and PySyncObj beside both.

Three processes on this machine, compiled as in the wheel and on uvloop. Each has one host with two groups: a
`pyraft.service`, and a state machine of bytes that does the same. The callers are tasks of the leader; they write 16
bytes to one of 1,000 keys, to each group in turn. Then three processes of PySyncObj get the same load. pyraft syncs
every write to a disk; PySyncObj syncs nothing.

`--only watches`: the leader's processor time for a write beside 2,000 idle watches, its own or those of a client in
another process, against one without. `--only large`: elections and the longest wait of a write, while a state of
300,000 records is written to and makes snapshots. `--only tail`: the p99.9 of 16 callers' writes to 100,000 records;
with `--before`, beside that of another checkout. `--only transactions`: a transaction that reads a key and writes the
command's 16 bytes, against that command, and beside them one that changes a dataclass; the longest wait on one hot key;
and that of a slow transaction beside a quick writer.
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
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count, product
from pathlib import Path
from typing import Any, Final

import msgspec

from benchmarks import builds
from benchmarks.engines import built_there
from pyraft.host import Group, HostError, Request, new_event_loop
from pyraft.processes import Child, Supervisor, free_ports
from pyraft.service import AsyncClient, ContentionError, Service, Settings, State, Table, Transaction, command

TARGET: Final = 0.7
WATCHES_TARGET: Final = 1.5
WATCHES: Final = 2000
RECORDS: Final = 300_000
TAIL_RECORDS: Final = 100_000
TAIL_CALLERS: Final = 16
TRANSACTIONS_TARGET: Final = 0.4
TRANSACTION_CALLERS: Final = (1, 16, 256)
HOT_CALLERS: Final = 16
HOT_TARGET: Final = 1.0
SLOW_SECONDS: Final = 0.02
PARTS: Final = ("commands", "watches", "large", "tail", "transactions")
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


@dataclass
class Record:
    """One of many."""

    name: str
    count: int
    tags: list[str]


class Large(State):
    """Records by number."""

    records: dict[int, Record] = msgspec.field(default_factory=dict)

    @command
    def fill(self, begin: int, end: int) -> None:
        """Add records."""
        self.records.update((number, Record(f"record {number}", 0, ["new"])) for number in range(begin, end))

    @command
    def touch(self, number: int) -> None:
        """Change a record."""
        self.records[number].count += 1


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
    _report(rates, options)


def _report(rates: Rates, options: argparse.Namespace) -> None:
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


def _settings(options: argparse.Namespace) -> Settings:
    founders, directory = dict(enumerate(options.addresses, 1)), options.directory / str(options.node)
    return Settings(node=options.node, founders=founders, data_dir=directory, client_listen="127.0.0.1:0")


@asynccontextmanager
async def _watching(caller: Service | AsyncClient) -> AsyncIterator[None]:
    """Have idle watches for a block."""
    after = (await caller.kv.items(limit=1)).revision
    watches = asyncio.gather(*(anext(caller.kv.watch(f"user/{number}/", after=after)) for number in range(WATCHES)))
    await asyncio.sleep(1)
    await caller.kv.get("")  # it is answered after the watches have begun
    yield
    watches.cancel()
    with suppress(asyncio.CancelledError):
        await watches


@asynccontextmanager
async def _watching_client(address: str) -> AsyncIterator[None]:
    """The same with a client in another process."""
    line, pipe = ["-P", "-m", "benchmarks.service", "--watch", address], asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(sys.executable, *line, stdin=pipe, stdout=pipe)
    assert child.stdout is not None
    await child.stdout.readline()
    yield
    await child.communicate(b"\n")
    if child.returncode:
        raise RuntimeError(f"the client with the watches has ended with status {child.returncode}")


async def run_watcher(address: str) -> None:
    """Be the client with the watches, until the input has a line or ends."""
    async with AsyncClient(None, address) as client, _watching(client):
        print("watching", flush=True)
        await asyncio.to_thread(sys.stdin.readline)


async def run_watches(options: argparse.Namespace) -> None:
    """Be a node; the first one measures the seconds of processor time for a write."""
    async with Service(settings=_settings(options)) as service:
        if options.node == 1:
            await _lead(service.node.group)
            ways: dict[str, Callable[[], AbstractAsyncContextManager[None]]] = {
                "none": nullcontext,
                "on the node": lambda: _watching(service),
                "of a client": lambda: _watching_client(service.node.client_address),
            }
            costs: dict[str, list[float]] = {name: [] for name in ways}
            for _ in range(options.rounds):
                for name, watch in ways.items():
                    async with watch():
                        begin, used = time.perf_counter(), time.process_time()
                        writes = await rate(lambda key: service.kv.set(key, VALUE), 1, options.seconds)
                        costs[name].append((time.process_time() - used) / (time.perf_counter() - begin) / writes)
            _report({"watches": costs}, options)
        raise await service.node.host.failure


async def run_large(options: argparse.Namespace) -> None:
    """Be a node; the first one writes for all rounds, and until it has made two snapshots."""
    async with Service(Large, settings=_settings(options)) as service:
        if options.node == 1:
            group = service.node.group
            await _lead(group)
            for begin in range(0, RECORDS, 2000):
                await service.call(Large.fill, begin, begin + 2000)
            term, numbers, longest = group.term, count(), 0.0

            async def write(_: str) -> None:
                nonlocal longest
                begin = time.perf_counter()
                with suppress(HostError):
                    await service.call(Large.touch, next(numbers) * 7919 % RECORDS)
                longest = max(longest, time.perf_counter() - begin)

            load = asyncio.create_task(rate(write, max(WAITING), float("inf")))
            for _ in range(2):
                await asyncio.sleep(options.rounds * options.seconds / 2)
                await group.snapshot()
            await asyncio.sleep(1)
            load.cancel()
            _report(
                {"large": {"elections": [group.term - term], "wait": [longest], "writes": [next(numbers)]}}, options
            )
        raise await service.node.host.failure


async def run_tail(options: argparse.Namespace) -> None:
    """Be a node; the first one measures the seconds of each write, for all rounds without a break."""
    async with Service(Large, settings=_settings(options)) as service:
        if options.node == 1:
            await _lead(service.node.group)
            for begin in range(0, TAIL_RECORDS, 2000):
                await service.call(Large.fill, begin, begin + 2000)
            numbers, waits = count(), []

            async def write(_: str) -> None:
                begin = time.perf_counter()
                with suppress(HostError):  # a long pause can end in an election
                    await service.call(Large.touch, next(numbers) * 7919 % TAIL_RECORDS)
                waits.append(time.perf_counter() - begin)

            await rate(write, TAIL_CALLERS, options.rounds * options.seconds)
            _report({"tail": {"waits": waits}}, options)
        raise await service.node.host.failure


TABLE: Final = Table("records/", Record)
VALUES: Final = Table("values/", bytes)


async def _replace(tx: Transaction, key: str) -> None:
    await tx.get(VALUES, key)
    tx.set(VALUES, key, VALUE)


async def _touch(tx: Transaction, key: str, pause: float = 0.0) -> None:
    record = await tx.get(TABLE, key) or Record(key, 0, ["new"])
    if pause:
        await asyncio.sleep(pause)
    record.count += 1
    tx.set(TABLE, key, record)


async def _hot_waits(callers: Sequence[Service | AsyncClient], pause: float, seconds: float) -> list[float]:
    """Return the seconds of the transactions that the callers make on one key, each for itself."""
    waits: list[float] = []

    async def write(caller: Service | AsyncClient, _: str) -> None:
        begin = time.perf_counter()
        with suppress(ContentionError):  # its wait misses the target
            await caller.transact(_touch, "hot", pause)
        waits.append(time.perf_counter() - begin)

    await asyncio.gather(*(rate(partial(write, one), 1, seconds) for one in callers))
    return waits


async def run_transactions(options: argparse.Namespace) -> None:
    """Be a node; the first one measures. On the hot key it and three clients queue as four processes would."""
    async with Service(Typed, settings=_settings(options)) as service, AsyncExitStack() as stack:
        if options.node == 1:
            await _lead(service.node.group)
            ways: dict[str, Write] = {
                "command": lambda key: service.call(Typed.put, key, VALUE),
                "transaction": lambda key: service.transact(_replace, key),
                "record": lambda key: service.transact(_touch, key),
            }
            seconds = min(options.seconds, 4.5 / options.rounds)
            rates: Rates = {str(waiting): {name: [] for name in ways} for waiting in TRANSACTION_CALLERS}
            for write in ways.values():
                await rate(write, max(TRANSACTION_CALLERS), seconds / 2)
            for turn, waiting in product(range(options.rounds), TRANSACTION_CALLERS):
                for name in sorted(ways, reverse=turn % 2 == 1):
                    rates[str(waiting)][name].append(await rate(ways[name], waiting, seconds))
            address, seconds = service.node.client_address, min(2 * options.seconds, 4)
            clients = [await stack.enter_async_context(AsyncClient(None, address)) for _ in range(3)]
            hot = await _hot_waits([service, *clients] * (HOT_CALLERS // 4), 0, seconds)
            slow, _ = await asyncio.gather(
                _hot_waits(clients[:1], SLOW_SECONDS, seconds), _hot_waits([service], 0, seconds)
            )
            _report({**rates, "waits": {"hot": hot, "slow": slow, "seconds": [seconds]}}, options)
        raise await service.node.host.failure


async def run_pysyncobj(options: argparse.Namespace) -> None:
    """Be a node; the first leader measures."""
    from benchmarks.peers.pysyncobj_store import Store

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
        # By its path: `modules` may be those of another checkout, which has its own `benchmarks`.
        line = [sys.executable, "-P", __file__, "--system", system, "--directory", folder]
        line += ["--rounds", str(options.rounds), "--seconds", str(options.seconds), "--addresses"]
        line += [f"127.0.0.1:{port}" for port in free_ports(3)]
        result, end = Path(folder) / "rates.json", time.monotonic() + 120 + 8 * options.rounds * (options.seconds + 1)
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
    """Print the tables; return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7, help="the medians are of so many (default: 7)")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement (default: 2)")
    parser.add_argument("--directory", type=Path, help="for the logs: its disk decides what a sync costs")
    parser.add_argument("--interpreted", action="store_true", help="do not compile, and do not build uvloop")
    parser.add_argument("--only", choices=PARTS, action="append", help="measure this alone; may be repeated")
    parser.add_argument("--before", type=Path, metavar="CHECKOUT", help="measure the tail of that checkout as well")
    parser.add_argument("--watch", help=argparse.SUPPRESS)
    parser.add_argument("--system", help=argparse.SUPPRESS)
    parser.add_argument("--node", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--addresses", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.rounds < 1 or not options.seconds > 0:
        parser.error("expected --rounds and --seconds above 0")
    if options.before and not (options.before / "pyraft" / "service").is_dir():
        parser.error(f"expected a checkout with pyraft/service at {options.before}")
    if options.watch:
        asyncio.run(run_watcher(options.watch))
        return 0
    if options.node:
        systems = {"pyraft": run_pyraft, "pysyncobj": run_pysyncobj, "watches": run_watches, "large": run_large}
        systems |= {"tail": run_tail, "transactions": run_transactions}
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(systems[options.system](options))
    options.directory = options.directory and options.directory.resolve()
    build = "interpreted" if options.interpreted else "compiled"
    print(f"pyraft is {build}; a first build takes some minutes", file=sys.stderr)
    try:
        modules = (builds.ROOT,) if options.interpreted else (builds.core(), builds.ROOT, builds.fast())
        before = _modules_of(options.before.resolve(), options) if options.before else ()
    except builds.NotBuiltError as error:
        print(f"{error}\n--interpreted needs no build", file=sys.stderr)
        return 2
    chosen = options.only or PARTS
    met = [_print_commands(modules, options, build)] if "commands" in chosen else []
    rows = _watch_rows(modules, options) if "watches" in chosen else []
    rows += _large_rows(modules, options) if "large" in chosen else []
    rows += _tail_rows(modules, before, options) if "tail" in chosen else []
    rows += _transaction_rows(modules, options) if "transactions" in chosen else []
    if rows:
        print(f"\npyraft is {build}.\n| case | measured | target |\n|---|---|---|", *(row for row, _ in rows), sep="\n")
    return 0 if all(met) and all(is_met for _, is_met in rows) else 1


def _modules_of(checkout: Path, options: argparse.Namespace) -> tuple[Path, ...]:
    return (checkout,) if options.interpreted else (built_there(checkout, "core"), checkout, builds.fast())


def _watch_rows(modules: Sequence[Path], options: argparse.Namespace) -> list[tuple[str, bool]]:
    costs = run_cluster("watches", modules, options)["watches"]
    alone = costs.pop("none")
    ratios = {
        name: statistics.median(one / other for one, other in zip(beside, alone, strict=True))
        for name, beside in costs.items()
    }
    case = f"a write beside {WATCHES:,} idle watches, against {statistics.median(alone) * 1e6:.0f} µs without"
    found = ", ".join(f"{ratio:.2f} times with watches {name}" for name, ratio in ratios.items())
    return [(f"| {case} | {found} | at most {WATCHES_TARGET} |", max(ratios.values()) <= WATCHES_TARGET)]


def _large_rows(modules: Sequence[Path], options: argparse.Namespace) -> list[tuple[str, bool]]:
    found = {name: values[0] for name, values in run_cluster("large", modules, options)["large"].items()}
    case = f"{RECORDS:,} records, with snapshots, under {found['writes']:,} writes of {max(WAITING)} callers"
    text = f"{found['elections']} elections; the longest wait is {found['wait']:.2f} s"
    return [(f"| {case} | {text} | 0 elections |", not found["elections"])]


def _tail_rows(modules: Sequence[Path], before: Sequence[Path], options: argparse.Namespace) -> list[tuple[str, bool]]:
    def tail(of: Sequence[Path]) -> tuple[float, str]:
        waits = sorted(1000 * wait for wait in run_cluster("tail", of, options)["tail"]["waits"])
        found = waits[(len(waits) - 1) * 999 // 1000]
        return found, f"{found:.1f} ms (of {len(waits):,} writes; the longest {waits[-1]:.0f} ms)"

    case, (now, text) = f"p99.9 of {TAIL_CALLERS} callers among {TAIL_RECORDS:,} records", tail(modules)
    if before:
        then, other = tail(before)
        text += f"; before {other}: {now / then:.3f} times"
    return [(f"| {case} | {text} | |", True)]


def _transaction_rows(modules: Sequence[Path], options: argparse.Namespace) -> list[tuple[str, bool]]:
    found, rows = run_cluster("transactions", modules, options), []
    waits = found.pop("waits")
    for waiting, rates in found.items():
        ours, theirs = rates["transaction"], rates["command"]
        ratio, of_record = (
            statistics.median(one / other for one, other in zip(some, theirs, strict=True))
            for some in (ours, rates["record"])
        )
        text = f"{statistics.median(ours):,.0f} a second, {ratio:.2f} of a command's {statistics.median(theirs):,.0f}"
        text += f"; with a dataclass {of_record:.2f}"
        case = f"transactions without contention, {waiting} waiting"
        rows.append((f"| {case} | {text} | at least {TRANSACTIONS_TARGET} |", ratio >= TRANSACTIONS_TARGET))
    cases = {
        "hot": f"{HOT_CALLERS} callers' transactions on one key",
        "slow": f"transactions of {SLOW_SECONDS * 1000:g} ms beside a quick writer of their key",
    }
    for name, case in cases.items():
        longest = max(waits[name])
        text = f"{len(waits[name]) / waits['seconds'][0]:,.0f} a second; the longest wait is {longest:.2f} s"
        rows.append((f"| {case} | {text} | below {HOT_TARGET:g} s |", longest < HOT_TARGET))
    return rows


def _print_commands(modules: Sequence[Path], options: argparse.Namespace, build: str) -> bool:
    """Return True if a typed command meets the target."""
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
    return min(ratios) >= TARGET


if __name__ == "__main__":
    sys.exit(main())
