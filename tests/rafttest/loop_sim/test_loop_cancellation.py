"""The clients of `sim-loop` cancel calls if the Program sets `cancels_calls`."""

import asyncio
import json
import uuid

import pytest
from loop_programs import HandWritten

from rafttest.linearizability import Put
from rafttest.loop_sim import run
from rafttest.loop_sim.options import FAULT_SHARES

pytestmark = pytest.mark.long


class Careful(HandWritten):
    cancels_calls = True


class Careless(HandWritten):
    """Its loop sets the result of a future without asking whether that was cancelled."""

    model = None

    class replica(HandWritten.replica):
        def acknowledge(self, request_id):
            if request_id in self.pending:
                self.pending.pop(request_id).set_result(None)

    async def call(self, replica, call):
        id = uuid.uuid4().hex
        replica.node.propose(json.dumps({"id": id, "writes": {}}).encode())
        replica.transport.wake()
        replica.pending[id] = asyncio.get_running_loop().create_future()
        await replica.pending[id]


def run_calmly(program, seconds=8):
    return run(1, program=program, seconds=seconds, without=list(FAULT_SHARES), pages=None)


def test_simulator_detects_set_result_on_a_cancelled_future_only_if_its_clients_may_cancel_calls():
    program = Careless()
    assert run_calmly(program)
    program.cancels_calls = True
    detail = run_calmly(program).violation.detail
    assert "InvalidStateError" in detail
    assert "call was cancelled" in detail


def test_a_cancelled_write_that_takes_effect_is_no_violation():
    cancelled, read = set(), set()

    class Watched(Careful):
        async def call(self, replica, call):
            try:
                result = await super().call(replica, call)
            except asyncio.CancelledError:
                if isinstance(call, Put):
                    cancelled.add(call.value)
                raise
            read.add(result)
            return result

    result = run_calmly(Watched(), seconds=15)
    assert result, str(result)
    assert 0 < result.counts["calls cancelled"] < result.counts["calls answered"] / 10
    assert cancelled & read, "no client has read the value of a cancelled write"


def test_cancels_calls_option_does_not_change_a_simulation_whose_fault_phase_lasts_zero_seconds():
    assert run_calmly(Careful(), seconds=0).trace_hash == run_calmly(HandWritten(), seconds=0).trace_hash
