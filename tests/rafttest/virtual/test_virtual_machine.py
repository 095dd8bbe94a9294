"""Pausing, killing and healing a simulated machine that runs a plain asyncio program."""

import asyncio
from random import Random

import pytest

from rafttest.virtual.fault_loop import FaultLoop
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.network import VirtualNetwork

LATENCY = 0.01


class Disk:
    slow_seconds = 0.0

    def lose_power(self):
        return 3


class Faults(FaultLoop):
    def __init__(self, machines):
        super().__init__(machines[0].network, Random(1))
        self._machines = machines

    def machines(self):
        return self._machines

    def note(self, text):
        pass

    def count(self, point):
        pass

    def create_task(self, work):
        return asyncio.create_task(work)


@pytest.fixture
def loop():
    loop = VirtualLoop()
    loop.network = VirtualNetwork(loop, Random(1), lambda *_: LATENCY, lambda _: None)
    yield loop
    loop.end()


def start(loop, number):
    machine = VirtualMachine(loop.network, number, Disk())
    machine.start()
    return machine


async def tick(ticks):
    while True:
        await asyncio.sleep(1.0)
        ticks.append(None)


def test_program_does_not_run_while_paused_or_after_its_machine_restarts(loop):
    machine, ticks = start(loop, 1), []
    machine.run(tick(ticks))
    counts = []
    for action in (machine.pause, machine.resume, machine.start):
        action()
        loop.run_until_complete(asyncio.sleep(2.5))
        counts.append(len(ticks))
    assert counts == [0, 2, 2]


@pytest.mark.parametrize(("loses_power", "expected"), [(False, (0, set())), (True, (3, {1}))])
def test_on_death_callback_runs_once_when_a_machine_is_killed_and_after_any_writes_are_lost(
    loop, loses_power, expected
):
    machine, deaths = start(loop, 1), []
    machine.on_death = lambda: deaths.append((machine.lost_writes, set(loop.network.dark)))
    machine.kill(loses_power=loses_power)
    machine.kill()
    assert deaths == [expected]


def test_power_loss_after_a_kill_still_loses_writes_and_disconnects_the_machine(loop):
    machine = start(loop, 1)
    machine.kill()
    machine.kill(loses_power=True)
    assert (machine.lost_writes, loop.network.dark) == (3, {1})


def test_a_slow_link_delays_both_ways_until_the_machine_is_healed(loop):
    server, client = start(loop, 1), start(loop, 2)

    async def connect():
        begin = loop.now
        await loop.create_connection(asyncio.Protocol, "10.0.0.1", 7000)
        return loop.now - begin

    loop.run_until_complete(server.run(loop.create_server(asyncio.Protocol, "10.0.0.1", 7000)))
    server.slow_down_link(1.0)
    assert loop.run_until_complete(client.run(connect())) == pytest.approx(2 * (1.0 + LATENCY))
    server.heal()
    assert loop.run_until_complete(client.run(connect())) == pytest.approx(2 * LATENCY)


def test_stopping_fault_injection_awaits_a_running_fault_then_resumes_machines_and_restores_links(loop):
    machine = start(loop, 1)
    faults, events = Faults([machine, start(loop, 2)]), []
    faults.pause_seconds = 1e6

    async def mistake():
        events.append("begin")
        await asyncio.sleep(10.0)
        faults.pause(machine)
        loop.network.cut.add((1, 2))
        events.append("end")

    async def scenario():
        faults.add("mistake", mistake, 0.1)
        faults.begin(["mistake"])
        await asyncio.sleep(15.0)
        assert machine.is_paused
        await faults.end()

    loop.run_until_complete(scenario())
    assert events == ["begin", "end", "begin", "end"]
    assert (machine.is_paused, loop.network.cut) == (False, set())
