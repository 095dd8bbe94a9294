"""Runs a cluster of real hosts under one `Plan`, and checks the invariants that must hold despite slowness."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle, islice
from random import Random
from typing import Any, Final, TypeVar

from pyraft.disk.interface import Record, Write
from pyraft.host import (
    Client,
    Group,
    GroupOptions,
    Host,
    HostError,
    HostOptions,
    MemoryLog,
    Request,
    SnapshotStore,
    cluster_id,
    serve_clients,
)
from pyraft.host.base.requests import Batch, decode_entry
from rafttest.seeds.violation import Violation
from rafttest.virtual.busy_loop import BusyLoop
from rafttest.virtual.host_machine import make_system
from rafttest.virtual.machine import VirtualMachine
from tests.simulators.slow.network import ShapedNetwork
from tests.simulators.slow.plan import Plan

T = TypeVar("T")

INVARIANTS: Final = {
    "H20": "After a group has answered its first request, it starts at most five more terms.",
    "H21": "On average, retries put at most three copies of a request into the log, plus one for each new term.",
    "H22": "Writes and reads complete on every member, and through a `Client`, if the caller waits long enough.",
}
"""Checked in addition to H2, H3, H4 and H8 of `tests.simulators.invariants.hosts`."""

_WAIT_SECONDS: Final = 300.0
"""Timeout of each call."""
_MAX_TERMS: Final = 5
"""Maximum number of new terms in a group after its first reply.

One is expected if only the leader has a slow disk. The rest allow for split votes, and for a first burst that hits a
slow state machine before its speed has been measured.
"""
_MAX_COPIES: Final = 3
"""Maximum average number of copies of a request in the log, plus one per new term. The retry back-off may expire once
or twice.
"""
_CLIENT: Final = 99
"""Id of the virtual machine that runs the Client."""
_NAME_BYTES: Final = 8


@dataclass(slots=True)
class Outcome:
    """The measurements and the result of one slow run."""

    terms: int = 0
    """Highest number of new terms that any group started after its first reply."""
    requests: int = 0
    logged: int = 0
    """Number of requests in the log entries written on any node, counting retried copies."""
    sent_bytes: int = 0
    reads: int = 0
    seconds: float = 0.0
    steps: int = 0
    events: list[str] = field(default_factory=list)
    violation: Violation | None = None


class _Names:
    """A slow state machine that records the name at the start of each request."""

    def __init__(self, work: Callable[[int], None]) -> None:
        self.names: list[bytes] = []
        self._work = work

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        self._work(len(requests))
        names = [request.data[:_NAME_BYTES] for request in requests]
        self.names += names
        return names

    def capture(self) -> Callable[[], bytes]:
        return partial(b"".join, self.names.copy())

    def install(self, data: bytes) -> None:
        self.names = [data[at : at + _NAME_BYTES] for at in range(0, len(data), _NAME_BYTES)]


class _Log(MemoryLog):
    """An in-memory log that passes each commit to `watch`, in the committing thread."""

    watch: Callable[[Sequence[Record]], None]

    def commit(self, records: Sequence[Record]) -> None:
        self.watch(records)
        super().commit(records)


class _Run:
    """The hosts of one run, and their callers."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.outcome = Outcome(events=[f"{plan}\n"])
        self.loop = BusyLoop()
        self._random = Random(f"{plan.seed} hosts")
        self._network = self.loop.network = ShapedNetwork(self.loop, self._random, self._random.uniform(0.0002, 0.01))
        self._initial_members = {id: f"10.0.0.{id}:7000" for id in range(1, plan.nodes + 1)}
        self._vms = {id: VirtualMachine(self._network, id) for id in (*self._initial_members, _CLIENT)}
        self._names = [f"group {number}" for number in range(plan.groups)]
        self._hosts: dict[int, Host] = {}
        self._machines: dict[tuple[int, str], _Names] = {}
        self._acknowledged: dict[str, list[bytes]] = {name: [] for name in self._names}
        self._entries: set[tuple[int, int, int]] = set()
        self._is_slow = False

    async def play(self) -> None:
        """Run and check the plan. Raises Violation."""
        for vm in self._vms.values():
            vm.start()
        if self.plan.is_slow_from_start:
            self._slow_down()
        await self._on_all(self._start)
        for name in self._names:
            await self._on(1, self._begin(self._hosts[1].groups[name]))
        before = self._terms()
        await asyncio.sleep(self._random.choice((0.0, 0.5, 4.0)))  # Sometimes give the groups time to quiesce.
        self._slow_down()
        await asyncio.gather(self._on_all(self._use_member), self._on(_CLIENT, self._use_client()))
        await self._on_all(self._read_all)
        self.outcome.terms = max(term - before[name] for name, term in self._terms().items())
        self.outcome.sent_bytes = sum(host.figures()["sent_bytes"] for host in self._hosts.values())
        self._check()

    def _on(self, id: int, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        return self._vms[id].run(work)

    async def _on_all(self, work: Callable[[int], Coroutine[Any, Any, None]]) -> None:
        await asyncio.gather(*(self._on(id, work(id)) for id in self._initial_members))

    def _terms(self) -> dict[str, int]:
        return {name: max(host.groups[name].term for host in self._hosts.values()) for name in self._names}

    def _note(self, text: str) -> None:
        self.outcome.events.append(f"{self.loop.now:.6f} {text}\n")

    # -- the nodes

    async def _start(self, id: int) -> None:
        plan, founders = self.plan, self._initial_members
        await asyncio.sleep(self._random.uniform(0.0, 0.1))
        store = _Log(cluster="c", cluster_id=cluster_id("c", founders), node=id, random=lambda _: id)
        store.watch = partial(self._commit, id)
        system = make_system(self._vms[id], self._random.getrandbits(64))
        given = HostOptions(cluster="c", node=id, data_dir=None, founders=founders, client_address=f"10.0.0.{id}:8000")
        host = self._hosts[id] = await Host.open(given, store=store, snapshots=SnapshotStore(), system=system)
        options = GroupOptions(
            request_seconds=_WAIT_SECONDS,
            snapshot_entries=plan.snapshot_entries,
            catch_up_entries=plan.snapshot_entries // 2,
            lease_reads=plan.lease_reads,
        )
        for name in self._names:
            machine = self._machines[id, name] = _Names(partial(self._apply, id))
            await host.open_group(name, machine, options=options)
        await serve_clients(host.groups[self._names[0]], given.client_address, system=system)

    def _slow_down(self) -> None:
        if not self._is_slow:
            self._is_slow = True
            self._note("it becomes slow")
            for id, rate in self.plan.bytes_per_second.items():
                self._network.slow_down(id, rate, is_outgoing=self.plan.is_outgoing)

    def _commit(self, id: int, records: Sequence[Record]) -> None:
        self.loop.spend(self.plan.sync_seconds.get(id, 0.001) if self._is_slow else 0.001)
        written = [(one.group, entry) for one in records if isinstance(one, Write) for entry in one.entries]
        for group, entry in written:
            if (group, entry.index, entry.term) not in self._entries:
                self._entries.add((group, entry.index, entry.term))
                if isinstance(batch := decode_entry(entry.data), Batch):
                    self.outcome.logged += len(batch.items)

    def _apply(self, id: int, requests: int) -> None:
        if self._is_slow and id in self.plan.apply_seconds:
            self.loop.work(requests * self.plan.apply_seconds[id])

    # -- the clients

    async def _begin(self, group: Group) -> None:
        await self._write(group.name, group.propose, _NAME_BYTES)
        if not self.plan.is_slow_from_start:
            await group.read()
            await group.transfer(1, seconds=_WAIT_SECONDS)
            await group.read()

    async def _write(self, group: str, propose: Callable[[bytes], Any], size: int) -> None:
        self.outcome.requests += 1
        name = self.outcome.requests.to_bytes(_NAME_BYTES)
        if await propose(name.ljust(size)) != name:
            raise Violation("H4", f"request {int.from_bytes(name)} has got the reply to another")
        self._acknowledged[group].append(name)

    async def _burst(self, proposers: dict[str, Callable[[bytes], Any]]) -> None:
        chosen = islice(cycle(proposers.items()), self.plan.burst)
        await asyncio.gather(*(self._write(name, propose, self.plan.request_bytes) for name, propose in chosen))

    async def _use_member(self, id: int) -> None:
        """Propose bursts on node `id`. Alongside each, send one small write and one read to a random group."""
        groups = self._hosts[id].groups
        proposers: dict[str, Callable[[bytes], Any]] = {
            name: groups[name].propose for name in self._names[: None if self.plan.is_spread else 1]
        }
        for _ in range(self.plan.rounds):
            await asyncio.sleep(self._random.uniform(0.0, 1.0))
            other = groups[self._random.choice(self._names)]
            small = self._write(other.name, other.propose, _NAME_BYTES)
            await asyncio.gather(self._burst(proposers), small, self._read(id, other.name))
            self._note(f"node {id} has its replies; terms {self._terms()}")

    async def _use_client(self) -> None:
        addresses = [f"10.0.0.{id}:8000" for id in self._initial_members]
        async with Client(addresses, seconds=_WAIT_SECONDS, random=self._random.random) as client:
            for _ in range(self.plan.rounds):
                await self._burst({self._names[0]: client.propose})
                self._note("the client has its replies")

    async def _read(self, id: int, name: str) -> None:
        acknowledged = set(self._acknowledged[name])
        await self._hosts[id].groups[name].read()
        self.outcome.reads += 1
        if missing := acknowledged.difference(self._machines[id, name].names):
            raise Violation("H3", f"a read of {name} on node {id} misses {len(missing)} acknowledged requests")

    async def _read_all(self, id: int) -> None:
        for name in self._names:
            await self._read(id, name)

    # -- the invariants

    def _check(self) -> None:
        outcome = self.outcome
        for (id, name), machine in self._machines.items():
            if twice := [int.from_bytes(one) for one, count in Counter(machine.names).items() if count > 1]:
                raise Violation("H2", f"node {id} has applied requests {twice[:5]} of {name} more than once")
        if outcome.terms > _MAX_TERMS:
            raise Violation("H20", f"{outcome.terms} new terms, though nothing was lost")
        if outcome.logged > (_MAX_COPIES + outcome.terms) * outcome.requests:
            raise Violation("H21", f"the log has got {outcome.logged} copies of {outcome.requests} requests")
        failures = [host.failure.result() for host in self._hosts.values() if host.failure.done()]
        for failure in (*failures, *self.loop.find_failures()):
            raise Violation("H8", f"{failure!r}")


def run_plan(plan: Plan) -> Outcome:
    """Run a plan to its end, or to the first violation."""
    run = _Run(plan)
    outcome = run.outcome
    try:
        run.loop.run_until_complete(asyncio.wait_for(run.play(), 10 * _WAIT_SECONDS))
    except Violation as violation:
        outcome.violation = violation
    except (HostError, TimeoutError) as error:
        outcome.violation = Violation("H22", f"a call has failed at {run.loop.now:.1f} s: {error!r}")
    finally:
        outcome.seconds, outcome.steps = run.loop.now, run.loop.steps
        run.loop.end()
    return outcome
