"""Writes that a connection has lost wait for their timeout, but later writes do not."""

import asyncio
import math

import pytest
from request_nodes import AT_ONCE, in_virtual_time

from pyraft.io import Limits

pytestmark = pytest.mark.slow


@in_virtual_time
async def test_lost_writes_without_a_timeout_hold_back_no_later_write(nodes):
    await nodes.found(3, timeout=math.inf, config={"max_entry_size": 1000}, limits=Limits(queued_bytes=8000))
    requests = nodes[2].requests
    nodes.cut_off(2)
    lost = [requests.submit("x" * 900) for _ in range(3)]
    await asyncio.sleep(40)  # The connection ends, and the leader stays.
    nodes.network.cut.clear()
    await requests.read()

    assert await asyncio.wait_for(requests.write("later"), AT_ONCE) == 0
    assert all(call.cancel() for call in lost)
