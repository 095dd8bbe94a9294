"""Runs the advice on what a service's `State` may hold, and on its own `capture`, through a snapshot and a restart.

A test takes the printed code where there is some. Where the advice is prose, a variant that ignores it shows the harm.
"""

import asyncio
import pickle
from contextlib import nullcontext
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Any

import pytest
from msgspec.msgpack import decode, encode
from service_steps import only_node, take_snapshot

from pyraft.service import NotServedError, Service, Settings, State, command, query
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow


# -- a state's own capture and digest


@pytest.mark.parametrize("is_deep", [True, False], ids=["nested values copied", "shallow copy"])
def test_restart_applies_each_call_once_only_if_the_capture_copies_nested_values(is_deep):
    class Carts(State):
        carts: dict[str, list[int]] = {}  # noqa: RUF012

        @command
        def add(self, item: int) -> None:
            self.carts.setdefault("ann", []).append(item)

        @query
        def items(self) -> list[int]:
            return self.carts["ann"]

        def capture(self):
            carts = {name: list(items) if is_deep else items for name, items in self.carts.items()}
            return lambda: encode(carts)

        @classmethod
        def from_snapshot(cls, data):
            return cls(decode(data))

        def digest(self):
            return encode(len(self.carts))

    async def fill(node):
        for item in range(60):
            await node.call(Carts.add, item)
            await asyncio.sleep(0.005)

    async def main():
        node = await only_node(Carts)
        asyncio.get_running_loop().thread_seconds = lambda: 0.02
        filling = asyncio.create_task(fill(node))
        await asyncio.sleep(0.2)
        await take_snapshot(node)
        await filling
        await node.restart()
        return await node.call(Carts.items)

    assert (run(main()) == list(range(60))) == is_deep


@pytest.mark.parametrize("is_whole", [True, False], ids=["digest of all data", "digest of one field"])
def test_field_that_the_capture_forgets_survives_a_restart_only_if_the_digest_covers_it(is_whole):
    class Till(State):
        sales: int = 0
        cents: int = 0

        @command
        def sell(self, cents: int) -> int:
            self.sales += 1
            self.cents += cents
            return self.cents

        def capture(self):
            sales = self.sales
            return lambda: encode(sales)

        @classmethod
        def from_snapshot(cls, data):
            return cls(decode(data))

        def digest(self):
            return encode(self if is_whole else self.sales)

    async def main():
        node = await only_node(Till)
        await node.call(Till.sell, 5)
        await asyncio.gather(take_snapshot(node), return_exceptions=True)
        await node.restart()
        return await node.call(Till.sell, 1)

    assert run(main()) == (6 if is_whole else 1)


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


@pytest.mark.parametrize("keeps_sharing", [True, False], ids=["pickled", "encoded"])
def test_own_capture_is_refused_if_it_splits_an_object_that_is_stored_twice(keeps_sharing):
    class Carts(State):
        carts: dict[str, list[int]] = {}  # noqa: RUF012

        @command
        def share(self) -> None:
            self.carts["ann"] = self.carts["bob"] = []

        @command
        def add(self) -> list[int]:
            self.carts["ann"].append(1)
            return self.carts["bob"]

        def capture(self):
            data = (pickle.dumps if keeps_sharing else encode)(self.carts)
            return lambda: data

        @classmethod
        def from_snapshot(cls, data):
            return cls((pickle.loads if keeps_sharing else decode)(data))

    async def main():
        node = await only_node(Carts)
        await node.call(Carts.share)
        with nullcontext() if keeps_sharing else pytest.raises(NotServedError, match="stored in another place too"):
            await take_snapshot(node)
        await node.restart()
        return await node.call(Carts.add)

    assert run(main()) == [1]


# -- values


@dataclass
class Bill:
    cents: int = 0

    @cached_property
    def tax(self):
        return self.cents // 10

    @cached_property
    def total(self):
        return self.cents + self.tax


@pytest.mark.parametrize(("more", "discount", "stale"), [(0, 0, ""), (100, 0, "tax"), (0, 5, "total")])
def test_snapshot_is_refused_only_if_a_cached_number_would_be_computed_differently(more, discount, stale):
    class Shop(State, dict=True):
        bills: list[Bill] = []  # noqa: RUF012

        @cached_property
        def count(self):
            return len(self.bills)

        @command
        def open(self) -> int:
            self.bills += [Bill(100) for _ in range(600)]
            self.bills[-1].total -= discount
            self.bills[-1].cents += more
            return self.count

        @command
        def total(self) -> int:
            return self.bills[-1].total

    async def main():
        node = await only_node(Shop)
        await node.call(Shop.open)
        with pytest.raises(NotServedError, match=f"{stale} is cached") if stale else nullcontext():
            await take_snapshot(node)
        await node.restart()
        return await node.call(Shop.total)

    assert run(main()) == 110 - discount


@dataclass
class CartWithField:
    notes: list[str] = field(default_factory=list)


@dataclass
class CartWithCache:
    @cached_property
    def notes(self):
        return []


@pytest.mark.parametrize(("kind", "kept"), [(CartWithField, ["gift", "fragile"]), (CartWithCache, ["fragile"])])
def test_attribute_that_a_command_changes_survives_a_snapshot_only_as_a_field(kind, kept):
    class Shop(State):
        carts: dict[str, kind] = {}  # noqa: RUF012

        @command
        def note(self, text: str) -> list[str]:
            notes = self.carts.setdefault("ann", kind()).notes
            notes.append(text)
            return notes

    async def main():
        node = await only_node(Shop)
        await node.call(Shop.note, "gift")
        await take_snapshot(node)
        await node.restart()
        return await node.call(Shop.note, "fragile")

    assert run(main()) == kept


@pytest.mark.parametrize(
    ("annotation", "stored", "is_kept"),
    [(Decimal, Decimal, True), (Decimal, int, True), (float, float, True), (float, int, False)],
)
def test_restart_keeps_a_result_unless_an_int_is_stored_as_a_float(annotation, stored, is_kept):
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
        is_refused = (annotation, stored) == (Decimal, int)
        with pytest.raises(NotServedError, match="comes back as Decimal") if is_refused else nullcontext():
            await take_snapshot(node)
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
        await node.restart(Service(new, same_effect_as=[Service(old).code_id]))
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
