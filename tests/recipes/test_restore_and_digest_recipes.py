"""Runs the advice of the service's limits page on restores and on snapshots through its faults.

A wrong variant beside each right one shows that the fault bites.
"""

import asyncio
import shutil
import time
from decimal import Decimal

import pytest
from msgspec.msgpack import decode, encode

from pyraft.host.backup import restore, save
from pyraft.service import Service, Settings, State, command
from pyraft.service.calls.environment import WALL_CLOCK
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow

FOUNDERS = {1: "127.0.0.1:0"}
HOUR = 3600


def token_of(directory, *, hours=0, epoch=0, backup=None):
    """Start a node whose clock is `hours` ahead, and return the token of a lock."""
    settings = Settings(cluster="shop", node=1, founders=FOUNDERS, data_dir=directory, epoch=epoch)

    async def main():
        WALL_CLOCK.set(lambda: time.time() + hours * HOUR)
        async with Service(settings=settings) as app, app.lock("import") as lock:
            if backup:
                await save(app.node.group, backup)
            return lock.token

    return asyncio.run(main())


def epoch_above(token):
    return token // 1_000_000 + 1


@pytest.mark.parametrize("advice", ["compute the epoch", "only a new backup", "raise the last epoch", "copy a volume"])
def test_tokens_that_are_ahead_of_the_clock_rise_only_after_a_restore_with_a_newly_computed_epoch(advice, tmp_path):
    original, second, backup = tmp_path / "original", tmp_path / "second", tmp_path / "shop.backup"
    token_of(original)  # The clock is right at the bootstrap.
    last_epoch = epoch_above(token_of(original, hours=24, backup=backup))
    if advice == "copy a volume":
        shutil.copytree(original, second)
    else:
        restore(backup, second, cluster="shop", node=1, founders=FOUNDERS)
    token_of(original)
    highest = token_of(original, hours=1)

    epoch = {"only a new backup": 0, "raise the last epoch": last_epoch + 1}.get(advice, epoch_above(highest))
    assert (token_of(second, hours=2, epoch=epoch) > highest) == (advice == "compute the epoch")


def result_after_restart(state, before, after):
    """Call `before`, try to take a snapshot, restart, and return the result of `after`."""

    async def main():
        node = (await start_cluster(Service(state), size=1, replay=False))[1]
        await node.call(before)
        await asyncio.gather(node.run(node.node.group.snapshot()), return_exceptions=True)
        await node.restart()
        return await node.call(after)

    return run(main())


@pytest.mark.parametrize(("has_types", "doubled"), [(True, "50"), (False, "2525")], ids=["with types", "values only"])
def test_decimal_that_the_capture_turns_into_a_string_survives_only_if_the_digest_covers_types(has_types, doubled):
    class Till(State):
        price: Decimal = Decimal(0)

        @command
        def open(self) -> None:
            self.price = Decimal(25)

        @command
        def double(self) -> str:
            self.price *= 2
            return str(self.price)

        def capture(self):
            price = self.price
            return lambda: encode(price)

        @classmethod
        def from_snapshot(cls, data):
            return cls(decode(data))

        def digest(self):
            return repr(self).encode() if has_types else encode(self)

    assert result_after_restart(Till, Till.open, Till.double) == doubled


@pytest.mark.parametrize("is_copy", [True, False], ids=["a copy", "the same object"])
def test_restart_keeps_the_effect_of_a_command_only_if_no_object_is_stored_in_two_places(is_copy):
    class Carts(State):
        carts: dict[str, list[str]] = {}  # noqa: RUF012

        @command
        def share(self) -> None:
            cart = self.carts["ann"] = ["tea"]
            self.carts["bob"] = list(cart) if is_copy else cart

        @command
        def add(self) -> list[str]:
            self.carts["ann"].append("milk")
            return self.carts["bob"]

    live = Carts()
    live.share()
    assert (result_after_restart(Carts, Carts.share, Carts.add) == live.add()) == is_copy
