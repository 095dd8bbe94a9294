"""A signal handler's exit reaches the program, even if a transaction or a lock has only begun to set itself up."""

from contextlib import AsyncExitStack

import pytest
from signal_exits import exits_at

from pyraft.service import Service
from pyraft.service.tables.attempt import Attempt
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow


def test_transaction_passes_the_exit_on_and_the_next_one_runs():
    async def answer(tx):
        return 42

    async def main():
        client = (await start_cluster(Service(), size=1)).client()
        with exits_at("call", Attempt.__init__):
            await client.transact(answer)
        assert await client.transact(answer) == 42

    run(main())


def test_lock_passes_the_exit_on_and_stays_free():
    async def main():
        client = (await start_cluster(Service(), size=1)).client()
        with exits_at("return", AsyncExitStack.callback):
            async with client.lock("door"):
                pass
        async with client.lock("door", timeout=0) as held:
            held.check()

    run(main())
