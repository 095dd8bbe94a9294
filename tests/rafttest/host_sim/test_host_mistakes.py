"""Each check of safety fails a run of `sim-host` that has a mistake in its hosts, disks or state machines.

test_host_invariants.py has further mistakes, most of them for invariants with a single check.
"""

import asyncio
import math
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import pytest
from mistake_tables import altered, assert_found, finds, instead_of, nothing

from pyraft.disk.interface import Write
from pyraft.host import Client, ClientServer, Group, Host, Members, NotServedError
from pyraft.host.replica.leadership import Leadership
from pyraft.host.replica.machine.machine_owner import MachineOwner
from rafttest.host_sim import Ledger, draw, run
from rafttest.host_sim.application import _LedgerMachine
from rafttest.host_sim.checker.watched_machine import DurableWatchedMachine, Watched
from rafttest.host_sim.cluster import cluster
from rafttest.host_sim.cluster.node import Node
from rafttest.virtual.disk import VirtualDisk, _Store
from rafttest.virtual.process import PROCESS

pytestmark = pytest.mark.slow

CALM = replace(draw(1), founders=3, seconds=2.0, latency=0.002, jitter=0.2, clients=3, remote_clients=0, faults={})


def node_id():
    return PROCESS.get().machine


def one_disk_stores(**fields):
    def entries(write):
        return [altered(entry, **fields) for entry in write.entries]

    @instead_of(VirtualDisk, "commit")
    def mistake(disk, commit, store, records):
        commit(store, [altered(one, lambda r: disk.node == 2 and type(r) is Write, entries=entries) for one in records])

    return mistake


def announces(event, events):
    """Give the listener `events(*arguments)` in place of `event`."""

    @instead_of(Leadership, "notify")
    def mistake(_, notify, name, *arguments):
        for one in events(*arguments) if name == event else [(name, *arguments)]:
            notify(*one)

    return mistake


def answers(method, change):
    @instead_of(Group, method)
    async def mistake(_, call, *arguments, **options):
        return change(await call(*arguments, **options))

    return mistake


def returns_at_once(owner, method, result=None):
    return patch.object(owner, method, lambda *_, **__: asyncio.sleep(0, result))


def calls_with(method, **fixed):
    return instead_of(Group, method)(lambda _, call, *arguments, **options: call(*arguments, **options | fixed))


def core(method, wrong):
    @instead_of(Node, "_make_core")
    def mistake(_, make, config):
        made = make(config)
        setattr(made, method, partial(wrong, getattr(made, method)))
        return made

    return mistake


def ignores_limit(**limit):
    """Give the limit to the Group, but not to the driver that should keep it."""
    return instead_of(Group, "__init__")(lambda _, make, driver, old, *more: make(driver, replace(old, **limit), *more))


def after_saving(use):
    @instead_of(DurableWatchedMachine, "save")
    def mistake(machine, save, saved):
        save(saved)
        use(machine, partial(save, saved))

    return mistake


def does_not_wait_for_its_request(outcome):
    @instead_of(Group, "propose")
    async def mistake(group, propose, data, **options):
        if "forward" not in options:
            return await propose(data, **options)
        group.submit(data)
        return outcome()

    return mistake


def refuse(*_):
    raise NotServedError("it is too late", may_still_happen=False)


@instead_of(Group, "propose_all")
async def proposes_backwards(_, propose_all, requests, **options):
    return (await propose_all(requests[::-1], **options))[::-1]


@instead_of(Group, "propose")
async def answers_a_copy_wrongly(_, propose, data, **options):
    seen = vars(asyncio.get_running_loop()).setdefault("proposed", [])
    seen.append(data)
    suffix = b" again" * (seen.count(data) - 1)
    return await propose(data, **options) + suffix


@instead_of(Watched, "apply")
def skips_a_place(machine, apply, requests):
    machine.place += 1
    return apply(requests)


@instead_of(Watched, "apply")
def apply_raises_the_version(machine, apply, requests):
    machine.version = 9
    return apply(requests)


@instead_of(Group, "read")
async def read_raises_the_version(group, read, **options):
    await read(**options)
    group._versioned.version = 9


@instead_of(Host, "close")
async def forgets_a_failed_task(_, close):
    async def fail():
        raise KeyError("forgotten")

    await asyncio.wait([asyncio.create_task(fail())])
    await close()


@instead_of(MachineOwner, "__init__")
def never_pauses_applying(_, make, state, scope, pause, resume):
    make(state, scope, nothing, resume)


@instead_of(Host, "open_group")
async def opens_a_group_twice(host, open_group, name, machine, **options):
    return (
        host.groups[name]
        if name in host.groups and hasattr(machine, "apply")
        else await open_group(name, machine, **options)
    )


@instead_of(Host, "open_group")
def tries_a_second_machine(host, open_group, name, machine, **options):
    if name in host.groups and hasattr(machine, "capture"):
        machine.capture()
    return open_group(name, machine, **options)


@instead_of(Host, "close")
async def closes_beside_a_thread(host, close):
    def work():
        machine.digest()
        loop.spend(60)

    loop, machine = asyncio.get_running_loop(), host.groups["main"]._versioned
    loop.run_in_executor(None, work)
    await asyncio.sleep(1)
    await close()


@instead_of(Node, "_live")
async def uses_files_after_closing(node, live, *arguments):
    await live(*arguments)
    node.files.names("")


@instead_of(ClientServer, "add")
def keeps_the_first_query(server, add, group, query, *arguments, **options):
    add(group, vars(server).setdefault(f"query of {group.name}", query), *arguments, **options)


def installs_members(**fields):
    @instead_of(MachineOwner, "finish_install")
    def mistake(owner, finish):
        finish()
        owner.state.members = altered(owner.state.members, **fields)

    return mistake


@instead_of(Node, "_make_core")
def stands_still_with_a_lease(_, make, config):
    def unless_leased(call, *arguments):
        if not (raft.lease.is_running(raft.ticks) and made.basic_status().committed_in_term):
            call(*arguments)

    made = make(config)
    raft = made.raw._raft
    made.tick, made.step = partial(unless_leased, made.tick), partial(unless_leased, made.step)
    return made


applies_twice = instead_of(Watched, "apply")(lambda _, apply, requests: apply(requests) and apply(requests))
replies_with_its_id = patch.object(_LedgerMachine, "apply", lambda _, requests: [b"%d" % node_id()] * len(requests))
digests_differ = patch.object(_LedgerMachine, "digest", lambda machine: b"%d" % id(machine))
answers_with_the_query = instead_of(ClientServer, "add_local")(lambda _, add, name, query: add(name, bytes))
only_closes = patch.object(Host, "destroy_group", Host.close_group)
announces_no_members = announces(
    "snapshot_installed", lambda index: [("members_changed", Members()), ("snapshot_installed", index)]
)
ABSENCES = {"faults": {"absence": 0.2}, "seconds": 5.0, "group": replace(CALM.group, snapshot_entries=5)}
SLOW_STATE = {"durable": 1.0, "slow-disk": 0.2}
STARTED, STOPPED, FOLLOWING = "leader_started", "leader_stopped", "following_started"

MISTAKES = [
    finds("S1: .* both lead term", announces(FOLLOWING, lambda leader, term: [(FOLLOWING, leader + 1, term)])),
    finds("S6: .* another has", one_disk_stores(data=b"other")),
    finds("S11: .* it was of term", one_disk_stores(term=99)),
    finds("H1: .* at place .* where", replies_with_its_id),
    finds("H1: .* nobody has applied", skips_a_place),
    finds("H2: .* and it was at", applies_twice),
    finds("H3: a reader", returns_at_once(Group, "read"), clients=10),
    finds("H3: .* the snapshot is of index", answers("snapshot", lambda _: 0), faults={"snapshot": 0.1}),
    finds("H3: .* the backup is of index", calls_with("backup", max_age=math.inf), faults={"snapshot": 0.03}),
    finds("H4: .* nobody has applied it", does_not_wait_for_its_request(lambda: b"done")),
    finds("H4: .* its reply is", answers("propose", lambda _: b"other")),
    finds("H4: propose in .* for term", calls_with("propose", term=0)),
    finds("H4: propose_all in .* for term", calls_with("propose_all", term=0), often="propose_all"),
    finds("H4: .* proposed in order", proposes_backwards),
    finds("H4: .* copies of request", answers_a_copy_wrongly, often="propose_in_session"),
    finds("H4: .* was to lead", answers("transfer", lambda _: 9), faults={"transfer": 0.1}),
    finds("H4: .* names no leader", answers("campaign", lambda _: 0), faults={"transfer": 0.1}, often="campaign"),
    finds("H4: .* the node keeps", returns_at_once(Host, "drain", []), faults={"drain": 0.1}),
    finds("H4: .* is supported", patch.object(Group, "supported", lambda *_: 99)),
    finds("H4: .* said to be in force", returns_at_once(Group, "require_version"), often="upgrade"),
    finds("H4: .* asked for its name", answers_with_the_query, remote_clients=1, often="ask_node"),
    finds("H5: two questions", core("read_index", lambda ask, context: [ask(context), ask(context)])),
    finds("H6: .* which was refused", does_not_wait_for_its_request(refuse)),
    finds("H6: .* and it was applied", answers("propose", refuse)),
    finds("H7: .* sees other states", digests_differ, faults={"change": 0.3}, seconds=4.0),
    finds("H7: .* their states differ", digests_differ, clients=0, seconds=0.0),
    finds("H8: .* its disk has not", patch.object(_LedgerMachine, "apply", lambda *_: 1 / 0)),
    finds("H8: ZeroDivisionError escaped", patch.object(Host, "open_group", lambda *_, **__: 1 / 0)),
    finds("H8: .* never retrieved: KeyError", forgets_a_failed_task, clients=0),
    finds("H11: .* none of these can follow", patch.object(Ledger, "answer", lambda *_: b"0")),
    finds("H14: .* request is applied while", after_saving(lambda machine, _: machine.apply([])), faults=SLOW_STATE),
    finds("H14: .* is captured while", after_saving(lambda machine, _: machine.capture()), faults=SLOW_STATE),
    finds("H14: .* is written while", after_saving(lambda _, save: save()), faults=SLOW_STATE),
    finds("H14: .* while a thread is in", never_pauses_applying, faults={"durable": 1.0}, thread_seconds=0.05),
    finds("H17: .* has opened group", opens_a_group_twice, faults={"group": 0.1}, clients=0),
    finds("H17: .* is open again", only_closes, faults={"group": 0.03}, clients=0),
    finds("H17: a group was opened beside", tries_a_second_machine, faults={"group": 0.1}, often="open_group"),
    finds("H17: .* a thread is still in", closes_beside_a_thread, thread_seconds=0.05, clients=0),
    finds(
        "H17: .* from the closed group",
        keeps_the_first_query,
        faults={"group": 0.2},
        remote_clients=3,
        often="close_group",
    ),
    finds("H18: a client is closed", returns_at_once(Client, "close"), remote_clients=2),
    finds("H18: .* log is still open", patch.object(_Store, "close", nothing), clients=0),
    finds("H18: .* on a file", uses_files_after_closing, faults={"stop": 0.3}, clients=0),
    finds("H19: .* follows leader_started", announces(STARTED, lambda term: [(STARTED, term), (STARTED, term + 1)])),
    finds("H19: .*started.0. follows", announces(STARTED, lambda _: [(STARTED, 0)])),
    finds("H19: .* without leader_started", announces(STARTED, lambda term: [(STOPPED, term)])),
    finds("H19: .* it follows node", announces(STOPPED, lambda _: []), faults={"transfer": 0.1}),
    finds("H19: .* it has stopped", announces(STOPPED, lambda _: []), founders=1, clients=0),
    finds("H25: .* max_requests is", ignores_limit(max_requests=1), clients=10, latency=0.05),
    finds("H25: .* max_reads is", ignores_limit(max_reads=1), clients=10, latency=0.05),
    finds("H27: .* applies requests to", apply_raises_the_version),
    finds("H27: .* answers from", read_raises_the_version),
    finds("H28: .* has a leader", stands_still_with_a_lease, faults={"leases": 1.0}, seconds=5.0, often="read"),
    finds("H28: .* needs promises", core("end_lease", nothing), faults={"promises": 1.0, "transfer": 0.2}),
    finds("H29: .* has last heard", announces_no_members, **ABSENCES),
    finds("H29: .* began by index", installs_members(version=0), **ABSENCES),
]


def run_seed(seed, often="", **options):
    """Run a seed, in which the call named `often` is drawn far more often than usual."""
    rows = [altered(row, lambda row: repr(row) == often, weight=100) for row in cluster.ROWS]
    with patch.object(cluster, "ROWS", rows):
        return run(seed, options=replace(CALM, seed=seed, **options))


@pytest.mark.parametrize(("text", "mistake", "options"), MISTAKES)
def test_run_with_a_mistake_fails_with_the_text_of_its_check(text, mistake, options):
    with mistake:
        assert_found(text, partial(run_seed, **options))


def test_run_fails_if_a_node_serves_after_a_snapshot_has_removed_it():
    with (
        installs_members(version=99, removed=lambda _: frozenset({node_id()})),
        patch.object(Group, "is_removed", False),
    ):
        assert_found("H29: .* goes on serving", partial(run_seed, **ABSENCES))
