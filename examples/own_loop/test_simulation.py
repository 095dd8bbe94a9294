"""Runs this node, unchanged, under simulated faults. Adapt `Simulated` when you replace the state machine."""

from msgspec import msgpack

from rafttest.linearizability import Get, KeyValue, Put
from rafttest.loop_sim import Program, run

from .members import ChangeRefusedError
from .pending import UnavailableError
from .startup import running_node


class Simulated(Program):
    errors = (UnavailableError, ChangeRefusedError)
    retries = True
    model = KeyValue()

    def start(self, place):
        return running_node(place.id, place.peers, place.directory, join=place.joins)

    def make_call(self, random, number):
        key = random.choice([b"a", b"b"])
        return random.choice([Get(key), Put(key, b"%d" % number)])

    async def call(self, node, call):
        if isinstance(call, Get):
            return await node.get(call.key)
        # Each Put has a value of its own, so the value can serve as its request id.
        return await node.put(call.key, call.value, request_id=call.value)

    def has_no_effect(self, error):
        return isinstance(error, UnavailableError) and not error.may_still_happen

    def state(self, node):
        return {"store": node.store, "members": node.members}

    async def add_member(self, node, id, address):
        await node.add_member(id, address)

    async def remove_member(self, node, id):
        await node.remove_member(id)

    def describe(self, data):
        _, commands = msgpack.decode(data)
        return repr(commands)


def pytest_generate_tests(metafunc):  # `rafttest sim-loop` imports this file, and must not need pytest
    if "seed" in metafunc.fixturenames:
        metafunc.parametrize("seed", [1, 2, 3])


def test_the_node_survives_faults(seed):
    result = run(seed, program=Simulated())
    assert result, str(result)
    assert result.unchecked == []
