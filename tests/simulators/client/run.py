"""One seed: nodes start, users begin, faults come and end, and the clients must recover."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from random import Random
from typing import Final
from unittest.mock import patch

from examples.raftexample.cluster import Cluster, logger
from pyraft.blocks import now
from rafttest.host_sim.run import quiet
from rafttest.seeds.reduce import shrink_faults
from rafttest.seeds.seed import Seed
from rafttest.virtual.application_loop import ApplicationLoop
from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.network import VirtualNetwork
from rafttest.virtual.thresholds import one_run_at_a_time
from tests.simulators.client.faults import FAULTS, Faults
from tests.simulators.client.nodes import TICK_SECONDS, Nodes, endpoint
from tests.simulators.client.programs import User
from tests.simulators.service.checked_run import Result, Trace

_FAULT_SECONDS: Final = 20.0
_RECOVERY_SECONDS: Final = 60.0
_MAX_RUNS: Final = 20


@dataclass(frozen=True, slots=True)
class Options:
    """What a seed decides before its run. `patience` is the `seconds` of each client."""

    nodes: int
    users: int
    ttl: int
    patience: float
    faults: tuple[str, ...]
    seconds: float


@dataclass(frozen=True, slots=True)
class ClientRun(Seed):
    """A seed of this simulator."""

    def options(self) -> Options:
        """Raises ValueError if `without` names an unknown fault."""
        random = Random(f"{self.seed} options")
        return Options(
            nodes=random.choice([3, 3, 3, 5]),
            users=random.choice([2, 2, 2, 3]),
            ttl=random.choice([2, 3, 5]),
            patience=random.choice([2, 8, 20]),
            faults=self.faults(random.sample(FAULTS, random.randint(3, len(FAULTS))), FAULTS),
            seconds=self.seconds(_FAULT_SECONDS, TICK_SECONDS),
        )


class _Run:
    def __init__(self, loop: ApplicationLoop, seed: int, options: Options, trace: Trace) -> None:
        self._options = options
        self._trace = trace
        self._random = random = Random(f"{seed} run")
        loop.network = VirtualNetwork(loop, random, lambda *_: random.uniform(0.0002, 0.002), lambda _: None)
        loop.network.split = 0.05
        self._nodes = Nodes(loop.network, random, trace, options.nodes, options.ttl)
        self._nodes.ledger.on_write = self._note_write
        self._users: list[User] = []
        self._faults_from = 0.0

    def _connect(self) -> Cluster:
        ids = self._random.sample(list(self._nodes.machines), self._options.nodes)
        return Cluster([endpoint(id) for id in ids], self._options.patience)

    def _note_write(self, key: bytes, value: bytes, revision: int) -> None:
        for user in self._users:
            if key == user.written:
                user.note_applied(int(value), revision)
            elif key == user.registered and now() > self._faults_from:
                self._trace.note(f"{key!r} is back", "registered again")

    async def play(self) -> None:
        nodes, options, random = self._nodes, self._options, self._random
        self._start(asyncio.create_task(nodes.watch()))
        for id in nodes.machines:
            await nodes.start(id)
        while not nodes.leader:
            await asyncio.sleep(TICK_SECONDS)
        await asyncio.sleep(1)
        self._faults_from, ending = now() + 1, []
        for number in range(10, 10 + options.users):
            machine = VirtualMachine(nodes.network, number)
            machine.start()
            nodes.clients.append(machine)
            user = User(machine, nodes, self._connect(), Random(random.random()), self._trace)
            self._users.append(user)
            ending += [self._start(machine.run(one())) for one in (user.write, user.write, user.hold, user.compete)]
            for program in (user.register, user.follow):
                self._start(machine.run(program()))
        await asyncio.sleep(1)
        faults = Faults(nodes, self._users, self._connect(), random, self._trace)
        while now() < self._faults_from + options.seconds:
            if options.faults:
                await faults.inject(random.choice(options.faults))
            await asyncio.sleep(random.expovariate(1 / 2))
        await self._recover(ending)

    def _start(self, task: asyncio.Task[None]) -> asyncio.Task[None]:
        """Let the failure of `task` end the run."""

        def check(_: object) -> None:
            if not task.cancelled() and task.exception() is not None:
                self._trace.report("C10", repr(task.exception()))

        task.add_done_callback(check)
        return task

    async def _recover(self, ending: list[asyncio.Task[None]]) -> None:
        self._trace.note("the faults are over")
        for user in self._users:
            user.is_over = True
        over = now()
        while wrong := self._what_is_missing(ending, over):
            if now() > over + _RECOVERY_SECONDS:
                self._trace.report("C9", wrong)
            await asyncio.sleep(0.5)

    def _what_is_missing(self, ending: list[asyncio.Task[None]], over: float) -> str:
        ledger = self._nodes.ledger
        for user in self._users:
            lease = ledger.lease_at.get(ledger.revisions.get(user.registered, 0), 0)
            if user.registered not in ledger.keys or ledger.renewed_at.get(lease, 0) <= over + self._options.ttl:
                return f"{user.registered!r} is not kept registered"
            if user.copy != ledger.keys:
                return f"the copy of client {user.machine.number} is behind"
        return "" if all(task.done() for task in ending) else "a call has not returned"

    async def check(self) -> None:
        """Play until the end or the first violation."""
        playing = self._start(asyncio.create_task(self.play()))
        breaking = asyncio.create_task(self._trace.is_broken.wait())
        await asyncio.wait([playing, breaking], return_when=asyncio.FIRST_COMPLETED)
        for failure in self._nodes.network.loop.find_failures():
            self._trace.report("C10", f"{failure['message']}: {failure.get('exception')!r}")
        for host in self._nodes.hosts:
            if host.failure.done():
                self._trace.report("C10", f"node {host.node} has failed: {host.failure.result()!r}")


@contextmanager
def repeatable(seed: int) -> Iterator[None]:
    """Seed the ids that a node draws."""
    random, level = Random(f"{seed} ids"), logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        with (
            one_run_at_a_time(),
            quiet(),
            patch.multiple("secrets", randbelow=random.randrange, randbits=random.getrandbits),
        ):
            yield
    finally:
        logger.setLevel(level)


def simulate(one: ClientRun, keeps_all: bool = False) -> Result:
    """Run a seed. The result has all events if `keeps_all` is set, and otherwise the last ones."""
    options, trace, loop = one.options(), Trace(), ApplicationLoop(lambda: 0.001)
    with repeatable(one.seed):
        try:
            loop.run_until_complete(_Run(loop, one.seed, options, trace).check())
            return trace.result(options, keeps_all)
        finally:
            loop.end()


def shrink(one: ClientRun, invariant: str) -> ClientRun:
    """Return the smallest run found, within a few attempts, that still violates `invariant`."""
    options = one.options()
    ticks = round(options.seconds / TICK_SECONDS)
    return shrink_faults(one, invariant, simulate, faults=options.faults, ticks=ticks, most_runs=_MAX_RUNS)
