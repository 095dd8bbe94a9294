"""Elections and failed writes under many workloads in which the leader applies slowly, with the default options.

test_leader_apply_stall.py checks the rule itself. Here each workload has the outcome that the rule gives it, whether
good or bad. A rule that helps one workload usually hurts another, so compare all of them before you change it.
"""

import asyncio
from dataclasses import dataclass, field
from random import Random

import pytest
from virtual_hosts import address, client_address, play

from pyraft.host import Client, GroupOptions, HostError
from rafttest.virtual.busy_loop import BusyLoop
from rafttest.virtual.host_machine import HostMachine

pytestmark = [pytest.mark.long, pytest.mark.extended]

ALL = (1, 2, 3)
LARGE = 64_000
"""A call of `apply` takes only a few requests of this size, so a backlog becomes a queue of short calls."""
STEP_SECONDS = 0.2


@dataclass(frozen=True)
class Costs:
    """The seconds that a state machine needs."""

    request: float = 0
    request_as_leader: float = 0
    """In addition to `request`."""
    call_as_leader: float = 0
    capture: float = 0
    encoding: float = 0


FREE = Costs()
SLOW = Costs(request=0.1)
SLOW_AS_LEADER = Costs(request_as_leader=0.1)
SLOWER_AS_LEADER = Costs(request=0.1, request_as_leader=0.03)


class BlockingCounter:
    """Counts requests, and blocks its node's event loop meanwhile."""

    captures_in_thread = True
    encodes_while_applying = True
    costs = FREE
    applied = 0
    lines = ()  # `Hosts.read` returns them.

    def is_leader(self):
        return False

    def seconds_for(self, requests):
        as_leader = self.costs.call_as_leader + self.costs.request_as_leader * len(requests)
        return self.costs.request * len(requests) + (as_leader if self.is_leader() else 0)

    def apply(self, requests):
        if seconds := self.seconds_for(requests):
            asyncio.get_running_loop().work(seconds)
        self.applied += len(requests)
        return [b""] * len(requests)

    def capture(self):
        loop, applied = asyncio.get_running_loop(), self.applied
        loop.spend(self.costs.capture)

        def encode():
            loop.spend(self.costs.encoding)
            return str(applied).encode()

        return encode

    def install(self, data):
        self.applied = int(data)


class PausingCounter(BlockingCounter):
    encodes_while_applying = False


class AwaitingCounter(BlockingCounter):
    async def apply(self, requests):
        await asyncio.sleep(self.seconds_for(requests))
        self.applied += len(requests)
        return [b""] * len(requests)


@dataclass(frozen=True)
class Workload:
    """Node 1 leads at first, unless the leaders are balanced. A `Client` writes to the first group every 2 seconds."""

    costs: Costs
    rate: float
    """Writes a second, from each of `writers` to each group."""
    slow_nodes: tuple[int, ...] | None = None
    """The nodes that have the `costs`. None stands for all founders."""
    machine: type = BlockingCounter
    other_costs: Costs = FREE
    """Those of the other founders."""
    writers: tuple[int, ...] = (2,)
    write_bytes: int = 1
    burst: tuple[float, float] = (1, 1)
    """For how many seconds the writers write, and out of how many."""
    seconds: int = 60
    nodes: int = 3
    groups: int = 1
    balances_leaders: bool = False
    priorities: dict[int, int] = field(default_factory=dict)
    transfer_after: float | None = None
    """When an operator asks node 1 to hand over."""
    takes_snapshot: bool = False
    adds_member: bool = False

    @property
    def group_names(self):
        return ["main", *(f"other-{number}" for number in range(1, self.groups))]

    @property
    def options(self):
        """With a short log, a new member needs a snapshot."""
        return GroupOptions(catch_up_entries=0) if self.adds_member else None


@dataclass
class Outcome:
    new_terms: int
    failed_writes: int
    """Of the writers on the nodes."""
    failed_client_writes: int
    join_seconds: int | None = None
    """None if no member has joined."""


async def start_cluster(hosts, workload):
    hosts.make_notebook = workload.machine
    for id in hosts.founders:
        await hosts.start(
            id, *workload.group_names, options=workload.options, balance_leaders=workload.balances_leaders
        )
        await hosts.serve_clients(id, query=lambda _: b"")
    if workload.balances_leaders:
        await asyncio.sleep(20)
    else:
        for name in workload.group_names:
            await hosts.lead(1, name)
    await hosts.propose(1)
    if workload.priorities:
        await hosts.on(1, hosts.group(1).change(priorities=workload.priorities))
    await asyncio.sleep(1)
    if workload.adds_member:
        for id in hosts.founders:
            await hosts.read(id)
            await hosts.on(id, hosts.group(id).snapshot())
    for (id, name), machine in hosts.notebooks.items():
        machine.costs = workload.costs if id in (workload.slow_nodes or hosts.founders) else workload.other_costs
        machine.is_leader = lambda node=id, group=name: hosts.group(node, group).leader == node


async def succeeds(call, *arguments, **options):
    try:
        await call(*arguments, **options)
    except HostError:
        return False
    return True


async def write_on_node(hosts, id, workload):
    """Return the number of failed writes. A node that was blocked makes up for the writes that it has missed."""
    (busy, period), began = workload.burst, hosts.loop.time()
    writes, busy_steps = [], 0
    for step in range(round(workload.seconds / STEP_SECONDS)):
        await asyncio.sleep(began + step * STEP_SECONDS - hosts.loop.time())
        busy_steps += step % round(period / STEP_SECONDS) < busy / STEP_SECONDS
        while len(writes) < int(busy_steps * STEP_SECONDS * workload.rate) * workload.groups:
            group = hosts.group(id, workload.group_names[len(writes) % workload.groups])
            writes.append(asyncio.create_task(succeeds(group.propose, bytes(workload.write_bytes))))
    return (await asyncio.gather(*writes)).count(False)


async def write_through_client(hosts, workload):
    """Return the number of failed writes."""
    writes = []
    async with Client(list(map(client_address, hosts.founders)), seconds=10) as client:
        for _ in range(workload.seconds // 2):
            writes.append(asyncio.create_task(succeeds(client.propose, b"x")))
            await asyncio.sleep(2)
        return (await asyncio.gather(*writes)).count(False)


async def add_member(hosts, workload):
    """Return the seconds that it takes, or None if it fails."""
    await hosts.start(4, "main", options=workload.options)
    began = hosts.loop.time()
    has_joined = await hosts.on(2, succeeds(hosts.group(2).change, add={4: address(4)}, seconds=workload.seconds))
    return round(hosts.loop.time() - began) if has_joined else None


async def measure(hosts, workload):
    def sum_of_terms():
        return sum(max(hosts.group(id, name).term for id in hosts.founders) for name in workload.group_names)

    await start_cluster(hosts, workload)
    terms_before = sum_of_terms()
    writers = [hosts.on(id, write_on_node(hosts, id, workload)) for id in workload.writers]
    client_machine = HostMachine(hosts.network, 9, None, Random(1))
    client_machine.start()
    client = client_machine.run(write_through_client(hosts, workload))
    if workload.transfer_after is not None:
        await asyncio.sleep(workload.transfer_after)
        assert hosts.group(2).why_unfit(1), "the operator can see that the leader is slow"
        await hosts.on(1, hosts.group(1).transfer())
    if workload.takes_snapshot:
        await hosts.on(1, hosts.group(1).snapshot())
    join_seconds = await add_member(hosts, workload) if workload.adds_member else None
    failed_writes, failed_client_writes = sum(await asyncio.gather(*writers)), await client
    await asyncio.sleep(10)
    return Outcome(sum_of_terms() - terms_before, failed_writes, failed_client_writes, join_seconds)


AWAITING = {"machine": AwaitingCounter, "write_bytes": LARGE}
WORKLOADS = {
    # Each name has a workload and its `Outcome`: new terms, failed writes, failed client writes, seconds for a join.
    "all slow, awaiting, bursts": (Workload(SLOW, 100, burst=(2, 30), **AWAITING), Outcome(0, 320, 10)),
    "all slow, awaiting, overload": (Workload(SLOW, 5, writers=ALL, **AWAITING), Outcome(0, 412, 13)),
    "all slow, awaiting, overload, five nodes": (Workload(SLOW, 15, nodes=5, **AWAITING), Outcome(0, 362, 1)),
    "all slow, bursts": (Workload(SLOW, 100, burst=(2, 30)), Outcome(1, 315, 6)),
    "all slow, overload": (Workload(SLOW, 5, writers=ALL), Outcome(0, 302, 7)),
    "all slow, overload, balanced groups": (Workload(SLOW, 2.5, groups=6, balances_leaders=True), Outcome(0, 300, 17)),
    "node 1 slow": (Workload(SLOW, 15, (1,)), Outcome(0, 0, 26)),
    "node 1 slow, awaiting": (Workload(SLOW, 15, (1,), **AWAITING), Outcome(0, 0, 26)),
    "node 1 slow, awaiting, small writes": (Workload(SLOW, 15, (1,), AwaitingCounter), Outcome(1, 0, 0)),
    "node 1 slow, transfer": (Workload(SLOW, 15, (1,), transfer_after=20), Outcome(1, 0, 2)),
    "node 1 slow, awaiting, transfer": (Workload(SLOW, 15, (1,), transfer_after=20, **AWAITING), Outcome(1, 0, 3)),
    "node 1 slow, writers on it": (Workload(SLOW, 15, (1,), writers=(1,)), Outcome(0, 302, 0)),
    "node 1 slow, one burst": (Workload(SLOW, 100, (1,), burst=(1.5, 60)), Outcome(1, 0, 0)),
    "node 1 slow, six groups": (Workload(SLOW, 2.5, (1,), groups=6), Outcome(0, 0, 26)),
    "node 1 slow, bursts, balanced groups": (
        Workload(SLOW, 15, (1,), burst=(2, 40), seconds=120, groups=6, balances_leaders=True),
        Outcome(0, 0, 0),
    ),
    "node 1 slow and preferred": (Workload(SLOW, 15, (1,), priorities={1: 5}), Outcome(0, 0, 26)),
    "node 1 slow and preferred, bursts": (
        Workload(SLOW, 100, (1,), burst=(1.5, 30), seconds=120, priorities={1: 5}),
        Outcome(2, 0, 9),
    ),
    "nodes 1 and 3 slow": (Workload(SLOW, 15, (1, 3)), Outcome(0, 0, 26)),
    "node 3 slow": (Workload(SLOW, 15, (3,)), Outcome(0, 0, 0)),
    "node 3 slow, awaiting": (Workload(SLOW, 15, (3,), **AWAITING), Outcome(0, 0, 0)),
    "any leader slow, long calls": (
        Workload(Costs(call_as_leader=3.5), 0.5, machine=AwaitingCounter),
        Outcome(6, 6, 5),
    ),
    "any leader slow, awaiting": (Workload(SLOW_AS_LEADER, 15, seconds=120, **AWAITING), Outcome(0, 0, 56)),
    "any leader slow, overload": (Workload(SLOW_AS_LEADER, 5, writers=ALL, seconds=120), Outcome(0, 562, 54)),
    "any leader slow, bursts": (Workload(SLOW_AS_LEADER, 100, burst=(1.5, 30), seconds=120), Outcome(5, 76, 13)),
    "any leader slower, overload": (Workload(SLOWER_AS_LEADER, 5, writers=ALL, seconds=120), Outcome(0, 598, 58)),
    "any leader slower, followers keep up": (Workload(SLOWER_AS_LEADER, 8.5, seconds=180), Outcome(0, 0, 78)),
    "any leader slower, awaiting, overload": (
        Workload(SLOWER_AS_LEADER, 15, seconds=120, **AWAITING),
        Outcome(0, 720, 57),
    ),
    "snapshot under load": (
        Workload(Costs(request=0.1, capture=5), 6.5, seconds=30, takes_snapshot=True),
        Outcome(0, 0, 1),
    ),
    "join under load, awaiting": (
        Workload(Costs(request=0.1, capture=9), 6.5, adds_member=True, **AWAITING),
        Outcome(1, 108, 17, 10),
    ),
    "join under load, long capture": (
        Workload(Costs(request=0.1, capture=20), 6.5, seconds=120, adds_member=True),
        Outcome(0, 0, 26, 23),
    ),
    "join under load, long capture and encoding": (
        Workload(Costs(request=0.1, capture=20, encoding=20), 6.5, seconds=180, adds_member=True),
        Outcome(0, 0, 26, 43),
    ),
    "join under load, long capture and encoding that pauses the group": (
        Workload(
            Costs(request=0.1, capture=20, encoding=20), 6.5, machine=PausingCounter, seconds=180, adds_member=True
        ),
        Outcome(0, 0, 58, 43),
    ),
    "join, long encoding, any leader slow": (
        Workload(Costs(request_as_leader=0.1, encoding=40), 15, seconds=120, adds_member=True),
        Outcome(0, 0, 56, 45),
    ),
    "join, long encoding, node 1 slow": (
        Workload(
            Costs(request=0.1, encoding=40), 15, (1,), other_costs=Costs(encoding=40), seconds=120, adds_member=True
        ),
        Outcome(0, 0, 56, 45),
    ),
    "join, capture of node 1 hangs": (
        Workload(Costs(capture=10_000), 2, (1,), seconds=40, adds_member=True),
        Outcome(0, 0, 19, None),
    ),
}


@pytest.mark.parametrize("name", WORKLOADS)
def test_slow_leader_causes_as_many_elections_failed_writes_and_seconds_to_join_as_recorded_per_workload(name):
    workload, expected = WORKLOADS[name]

    async def scenario(hosts):
        found = await measure(hosts, workload)
        # Failed writes and join times have a tolerance, because they depend on the order of messages.
        assert vars(found) == {
            "new_terms": expected.new_terms,
            "failed_writes": pytest.approx(expected.failed_writes, rel=0.1),
            "failed_client_writes": pytest.approx(expected.failed_client_writes, abs=2),
            "join_seconds": pytest.approx(expected.join_seconds, abs=3),
        }

    play(scenario, workload.nodes, BusyLoop())
