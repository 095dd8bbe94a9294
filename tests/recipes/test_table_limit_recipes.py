"""Runs the remedies of "Limits of tables" against records that another version of the class has written.

A wrong variant beside each right one shows that the fault bites.
"""

from typing import Literal, NamedTuple

import pytest
from msgspec import Struct, defstruct

from pyraft.service import Service, StoredValueError, Table
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow


def stored_after(transaction, stored):
    """Return what the key `shop/tea` has after `transaction`, if it had `stored` before."""

    async def main():
        node = (await start_cluster(Service(), size=1, replay=False))[1]
        await node.kv.set("shop/tea", stored)
        await node.transact(transaction)
        return await node.kv.get("shop/tea")

    return run(main())


def array_like(name, fields):
    return defstruct(name, fields, array_like=True)


@pytest.mark.parametrize("kind", [NamedTuple, array_like])
def test_record_without_names_keeps_its_price_only_if_its_class_keeps_an_unused_field(kind):
    def rewritten(*names):
        table = Table("shop/", kind("Price", [(name, int) for name in names]), strict=True)

        async def rewrite(tx):
            price = await tx.get(table, "tea")
            tx.delete(table, "tea")
            tx.set(table, "tea", price)

        return dict(zip(names, stored_after(rewrite, [99, 250]), strict=True))

    assert rewritten("unused", "cents")["cents"] == 250
    if kind is NamedTuple:
        with pytest.raises(StoredValueError):
            rewritten("cents")
    else:
        assert rewritten("cents")["cents"] == 99


class Line(Struct):
    item: str


@pytest.mark.parametrize("is_all_new", [True, False], ids=["a new value", "a list with an item that was read"])
def test_delete_before_set_drops_the_unknown_fields_of_every_item(is_all_new):
    table = Table("shop/", list[Line], strict=True)

    async def renew(tx):
        others = [] if is_all_new else (await tx.get(table, "tea"))[1:]
        tx.delete(table, "tea")
        tx.set(table, "tea", [Line("green"), *others])

    stored = stored_after(renew, [{"item": "green", "note": "stale"}, {"item": "black", "note": "needed"}])
    assert stored == [{"item": "green"}] + ([] if is_all_new else [{"item": "black"}])


class Order(Struct):
    line: Line


@pytest.mark.parametrize(("removed", "note"), [([], "needed"), (["note"], None)], ids=["wait", "name it"])
def test_nested_field_of_a_newer_version_survives_only_if_its_name_is_not_removed(removed, note):
    table = Table("shop/", Order, removed=removed, strict=True)

    async def rewrite(tx):
        tx.set(table, "tea", await tx.get(table, "tea"))

    stored = stored_after(rewrite, {"note": "unused", "line": {"item": "green", "note": "needed"}})
    assert stored["line"].get("note") == note


@pytest.mark.parametrize(("is_kept", "note"), [(True, "needed"), (False, None)], ids=["kept", "removed from all"])
def test_field_that_one_model_of_a_union_needs_survives_only_while_the_models_keep_it(is_kept, note):
    pydantic = pytest.importorskip("pydantic")
    fields = {"note": (str, "")} if is_kept else {}
    sale, refund = (
        pydantic.create_model(kind, __config__={"extra": "forbid"}, kind=(Literal[kind], ...), **fields)
        for kind in ("sale", "refund")
    )
    table = Table("shop/", sale | refund, removed=[] if is_kept else ["note"], strict=True)

    async def rewrite(tx):
        tx.set(table, "tea", await tx.get(table, "tea"))

    assert stored_after(rewrite, {"kind": "refund", "note": "needed"}).get("note") == note


class Route(Struct):
    stops: set[int]


def test_version_with_a_set_drops_the_repeated_items_of_a_field_that_has_become_a_list():
    table = Table("shop/", Route, strict=True)

    async def rewrite(tx):
        tx.set(table, "tea", await tx.get(table, "tea"))

    assert sorted(stored_after(rewrite, {"stops": [1, 3, 1]})["stops"]) == [1, 3]


class Priced(Struct):
    cents: int = 100


class PricedWithNote(Priced):
    note: str = ""


@pytest.mark.parametrize(("model", "cents"), [(PricedWithNote, 100), (Priced, None)], ids=["newest", "older"])
def test_backfill_stores_a_default_only_with_the_newest_model(model, cents):
    table = Table("shop/", model, removed=["unused"], strict=True)

    async def backfill(tx):
        product = await tx.get(table, "tea")
        product.cents = 100
        tx.set(table, "tea", product)

    assert stored_after(backfill, {"unused": 1, "note": "needed"}).get("cents") == cents
