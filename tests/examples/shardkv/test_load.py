"""shardkv's load generator, with a fake client."""

from __future__ import annotations

import asyncio
import os
from argparse import Namespace
from typing import Any

from virtual_time import run

from examples.shardkv.load import measure


class FakeClient:
    """Takes 10 ms for each write."""

    def __init__(self) -> None:
        self.keys: set[bytes] = set()

    async def put(self, key: bytes, _: bytes) -> None:
        self.keys.add(key)
        await asyncio.sleep(0.01)


def test_load_generator_reports_the_write_rate_and_writes_every_key() -> None:
    async def scenario() -> None:
        client: Any = FakeClient()
        keys = [b"%d" % number for number in range(20)]
        rate = await measure(client, keys, Namespace(clients=4, seconds=1.0), [os.getpid()])
        assert 380 < rate.writes < 420
        assert client.keys == {*keys}

    run(scenario())
