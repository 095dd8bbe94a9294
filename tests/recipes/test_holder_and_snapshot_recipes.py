"""Runs the advice of the service's limits page on lost locks and on snapshots through their faults.

A wrong variant beside each right one shows that the fault bites.
"""

import asyncio
from contextlib import AsyncExitStack
from decimal import Decimal
from typing import Any

import pytest

from pyraft.service import LockLostError, NotServedError, Service, Settings, State, command, query
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("has_helper", "interrupt", "checks", "overlaps"),
    [
        pytest.param(False, True, False, False, id="same task"),
        pytest.param(True, True, False, True, id="helper task"),
        pytest.param(True, True, True, False, id="helper task, with checks"),
        pytest.param(False, False, False, True, id="no interruption"),
        pytest.param(False, False, True, False, id="no interruption, with checks"),
    ],
)
def test_holder_with_an_exit_stack_runs_beside_the_next_unless_it_is_interrupted_or_checks(
    has_helper, interrupt, checks, overlaps
):
    app, steps = Service(), []

    async def first():
        async with AsyncExitStack() as stack:
            entering = stack.enter_async_context(app.lock("import", interrupt=interrupt))
            lock = (await asyncio.gather(entering))[0] if has_helper else await entering
            for _ in range(30):
                if checks:
                    lock.check()
                steps.append("first")
                await asyncio.sleep(1)

    async def second():
        async with app.lock("import"):
            steps.append("second")

    async def main():
        nodes = await start_cluster(app, replay=False)
        leader, (follower, _) = await nodes.leader(), await nodes.followers()
        holding = asyncio.create_task(follower.run(first()))
        await nodes.until(lambda: steps)
        nodes.partition([follower])
        await leader.run(second())
        with pytest.raises(LockLostError):
            await holding

    run(main())
    assert (steps[-1] == "first") == overlaps


@pytest.mark.parametrize(
    ("annotation", "stored", "is_kept"),
    [(Decimal, Decimal, True), (Decimal, int, False), (float, float, True), (float, int, False)],
)
def test_restart_keeps_a_result_only_if_a_whole_number_is_stored_with_the_annotated_type(annotation, stored, is_kept):
    class Account(State):
        balance: annotation | None = None
        halves: list[str] = []  # noqa: RUF012

        @command
        def owe(self, cents: int) -> None:
            self.balance = stored(-cents)

        @command
        def split(self) -> list[str]:
            self.halves.append(str(self.balance // 2))
            return self.halves

        @query
        def read(self) -> list[str]:
            return self.halves

    async def main():
        node = (await start_cluster(Service(Account), size=1, replay=False))[1]
        await node.call(Account.owe, 7)
        await node.run(node.node.group.snapshot())
        acknowledged = await node.call(Account.split)
        await node.restart()
        return await node.call(Account.read) == acknowledged

    assert run(main()) == is_kept


def prices(annotation, convert):
    class Prices(State):
        prices: dict[str, annotation] = {}  # noqa: RUF012

        @command
        def put(self, price: Decimal) -> None:
            self.prices["tea"] = convert(price)

        @query
        def read(self) -> str:
            return repr(self.prices["tea"])

    return Prices


@pytest.mark.parametrize(
    ("annotation", "convert", "price"),
    [(Decimal, Decimal, "Decimal('2.5')"), (Any, int, "2")],
    ids=["same effect", "another effect"],
)
def test_value_that_a_snapshot_would_change_survives_only_a_correction_that_keeps_its_effect(
    annotation, convert, price
):
    old, new = prices(Any, Decimal), prices(annotation, convert)

    async def main():
        node = (await start_cluster(Service(old), size=1, replay=False))[1]
        await node.call(old.put, Decimal("2.5"))
        with pytest.raises(NotServedError, match="a snapshot would change the state"):
            await node.run(node.node.group.snapshot())
        await node.restart(Service(new))
        return await node.call(new.read)

    assert run(main()) == price


@pytest.mark.parametrize(("is_lossy", "price"), [(False, "Decimal('2.5')"), (True, "'2.5'")])
def test_restart_changes_such_a_value_only_with_lossy_snapshots(tmp_path, is_lossy, price):
    """The node is a real one, because a simulated one ignores the setting."""
    state = prices(Any, Decimal)
    app = Service(state, settings=Settings(data_dir=tmp_path, listen="127.0.0.1:0", lossy_snapshots=is_lossy))

    async def main():
        async with app:
            await app.call(state.put, Decimal("2.5"))
            await asyncio.gather(app.node.group.snapshot(), return_exceptions=True)
        async with app:
            return await app.call(state.read)

    assert asyncio.run(main()) == price
