"""Runs the advice on changing a table's model against records that another version of the model has written.

A test takes the printed code where there is some. Where the advice is prose, a variant that ignores it shows the harm.
"""

import ast
import asyncio
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from typing import Literal, NamedTuple

import pytest
from code_blocks import code_of
from msgspec import Struct, defstruct
from printed_code import define, function_in
from record_kinds import array_like, by_name, named_tuple
from service_steps import only_node

from pyraft.service import KEEP, Service, StoredValueError, Table, copy_of
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow

MODELS = "docs/service/tables.md"


def on_a_node(scenario):
    async def main():
        return await scenario((await start_cluster(Service(), size=1, replay=False))[1])

    return run(main())


def priced_products(default=100):
    """Return a table whose field `name` was renamed to `title`, and whose price must be positive."""
    pydantic = pytest.importorskip("pydantic")

    class Product(pydantic.BaseModel, populate_by_name=True):
        title: str = pydantic.Field("", alias="name")
        cents: pydantic.PositiveInt = default

    return Table("products/", Product)


def stored_after(transaction, stored):
    """Return what the key `shop/tea` has after `transaction`, if it had `stored` before."""

    async def main():
        node = (await start_cluster(Service(), size=1, replay=False))[1]
        await node.kv.set("shop/tea", stored)
        await node.transact(transaction)
        return await node.kv.get("shop/tea")

    return run(main())


# -- defaults and repairs


@pytest.mark.parametrize("keyword", ["name", "title"])
def test_renamed_field_with_a_default_stores_the_value_of_either_keyword(keyword):
    products = priced_products()

    async def scenario(node):
        await node.table(products).set("tea", products.type(**{keyword: "Tea"}))
        return await node.kv.get("products/tea")

    assert on_a_node(scenario)["name"] == "Tea"


def test_record_that_lacks_a_field_changes_with_its_default():
    async def scenario(node):
        await node.kv.set("products/tea", {"name": "Tea"})
        return [(await node.table(priced_products(default)).get("tea")).cents for default in (100, 120)]

    assert on_a_node(scenario) == [100, 120]


def test_repaired_record_expires_when_it_would_have():
    products = priced_products()

    async def scenario(node):
        await node.kv.set("products/sample", {"name": "Sample", "cents": 0}, ttl=10)
        await asyncio.sleep(6)
        with pytest.raises(StoredValueError):
            await node.table(products).get("sample")
        stored = await node.kv.find("products/sample")
        await node.kv.set("products/sample", stored.value | {"cents": 1}, ttl=KEEP, if_revision=stored.revision)
        repaired = await node.table(products).get("sample")
        await asyncio.sleep(6)
        return repaired.cents, await node.kv.get("products/sample")

    assert on_a_node(scenario) == (1, None)


@pytest.mark.parametrize(("is_shared", "expected"), [(False, 1), (True, 2)])
def test_default_that_two_reads_share_carries_the_changes_of_one_record_into_another(is_shared, expected):
    @dataclass
    class Product:
        sold: int = 0

    products, shared = Table("products/", Product), Product()

    async def sell(tx, item):
        product = await tx.get(products, item, default=shared if is_shared else Product())
        product.sold += 1
        tx.set(products, item, product)

    async def scenario(node):
        await node.transact(sell, "tea")
        await node.transact(sell, "coffee")
        return await node.table(products).get("coffee")

    assert on_a_node(scenario).sold == expected


# -- backfills


def products_with(*fields):
    return Table("products/", make_dataclass("Product", [(name, str | None, None) for name in fields]))


def printed_backfill(*, tests_for_none):
    """Return the transaction of backfill.py, which computes `slug` from `title`."""
    code = code_of(MODELS, "backfill.py").replace("def fill", "async def fill").replace("tx.items", "await tx.items")
    function = function_in(code, "fill_page")
    if not tests_for_none:
        [test] = (node for node in ast.walk(function) if isinstance(node, ast.If))
        test.test = ast.Constant(True)
    return define(function, products=products_with("title", "slug"), KEEP=KEEP)


def test_repeated_backfill_keeps_a_value_that_is_set():
    async def main():
        node = (await start_cluster(Service(), size=1))[1]
        await node.kv.set("products/tea", {"title": "Tea", "slug": "tea-4711"})
        await node.transact(printed_backfill(tests_for_none=True), None)
        assert (await node.kv.get("products/tea"))["slug"] == "tea-4711"

    run(main())


@pytest.mark.parametrize(
    ("steps", "loses_an_update"),
    [
        (["write both", "fill all", "read new", "remove old"], False),
        (["write both", "fill missing", "read new", "remove old"], True),
        (["write both", "fill all", "remove old"], True),
    ],
    ids=["the four steps", "a backfill that skips records", "no step that only reads the new field"],
)
def test_only_the_four_steps_replace_a_field_without_losing_an_update_of_a_running_version(steps, loses_an_update):
    """`slug` replaces `title`. In each rolling deploy, the new version appends a letter, and then the old one does."""

    def version(reads, *writes):
        products = products_with(*writes)

        async def append(tx):
            record = await tx.get(products, "tea")
            value = getattr(record, reads) + "x"
            for name in writes:
                setattr(record, name, value)
            tx.set(products, "tea", record)

        return append

    versions = {
        "write both": version("title", "title", "slug"),
        "read new": version("slug", "title", "slug"),
        "remove old": version("slug", "slug"),
    }

    async def main():
        node = (await start_cluster(Service(), size=1))[1]
        await node.kv.set("products/tea", {"title": ""})
        running, appended = version("title", "title"), ""
        for step in steps:
            if step in versions:
                await node.transact(versions[step])
                await node.transact(running)
                running, appended = versions[step], appended + "xx"
            else:
                await node.transact(printed_backfill(tests_for_none=step == "fill missing"), None)
        assert ((await node.kv.get("products/tea"))["slug"] != appended) == loses_an_update

    run(main())


class Priced(Struct):
    cents: int = 100


class PricedWithNote(Priced):
    note: str = ""


@pytest.mark.parametrize("model", [PricedWithNote, Priced], ids=["newest", "older"])
def test_backfill_stores_a_default_and_keeps_the_other_fields(model):
    table = Table("shop/", model, removed=["unused"])

    async def backfill(tx):
        product = await tx.get(table, "tea")
        product.cents = 100
        tx.set(table, "tea", product)

    assert stored_after(backfill, {"unused": 1, "note": "needed"}) == {"cents": 100, "note": "needed"}


# -- another type


@pytest.mark.parametrize(
    ("sales", "is_counted"),
    [
        ([(0, 1), (1, 1), (0, 1), "backfill", (3, 1), (1, 1), (3, 0.5), (4, 0.5), (3, 0.5)], True),
        ([(0, 1), "backfill", (3, 0.5), (1, 1)], False),
        ([(0, 1), "backfill", (0, 1), (3, 1)], False),
        ([(0, 1), "backfill", (4, 1), (1, 1)], False),
    ],
    ids=["as written", "a fraction during step 3", "step 1 rolled back", "step 3 rolled back"],
)
def test_change_from_int_to_float_counts_every_sale_only_under_its_conditions(sales, is_counted):
    """A sale is the step whose version makes it, and an amount."""
    old, new = ("units", int, 0), ("kilos", float | None, None)
    fields = {0: [old], 1: [old, new], 3: [old, new], 4: [new]}
    tables = {step: Table("sold/", make_dataclass("Sold", some)) for step, some in fields.items()}

    async def sell(tx, step, amount):
        record = await tx.get(tables[step], "tea", default=tables[step].type())
        total = (record.units if step < 3 else record.kilos) + amount
        for name, *_ in fields[step]:
            setattr(record, name, int(total) if name == "units" else total)
        tx.set(tables[step], "tea", record)

    async def scenario(node):
        for sale in sales:
            await node.transact(sell, *((1, 0) if sale == "backfill" else sale))
        return (await node.kv.get("sold/tea"))["kilos"]

    assert (on_a_node(scenario) == sum(sale[1] for sale in sales if sale != "backfill")) == is_counted


def test_version_that_can_read_a_widened_field_does_not_round_it_when_it_changes_another():
    pydantic = pytest.importorskip("pydantic")
    old, new = (
        Table("accounts/", pydantic.create_model("Account", balance=(kind, ...), visits=(int, 0)))
        for kind in (float, Decimal)
    )

    async def visit(tx):
        account = await tx.get(old, "ada")
        account.visits += 1
        tx.set(old, "ada", account)

    async def main():
        node = await only_node()
        await node.table(new).set("ada", new.type(balance=Decimal("1.000000000000000001")))
        await node.transact(visit)
        return (await node.table(new).get("ada")).balance

    assert run(main()) == Decimal("1.000000000000000001")


@pytest.mark.parametrize(
    ("writers", "field", "is_kept"),
    [([0, 1, 0, "backfill", 3, 1, 4, 3], "route", True), ([0, "list", 0], "stops", False)],
    ids=["the four steps", "changed in place"],
)
def test_set_that_becomes_a_list_keeps_repeated_items_only_if_its_field_is_replaced(writers, field, is_kept):
    """A writer is the step whose version adds a stop. The first version without a set repeats stop 0."""
    old, new = ("stops", set[int] | None, None), ("route", list[int] | None, None)
    fields = {0: [old], 1: [old, new], 3: [old, new], 4: [new], "list": [("stops", list[int] | None, None)]}
    tables = {step: Table("tours/", make_dataclass("Tour", some)) for step, some in fields.items()}

    async def add(tx, step, stops):
        tour = await tx.get(tables[step], "tea", default=tables[step].type())
        stops = [*((tour.route if step in (3, 4) else tour.stops) or ()), *stops]
        for one in fields[step]:
            setattr(tour, one[0], set(stops) if one is old else stops)
        tx.set(tables[step], "tea", tour)

    async def scenario(node):
        added = []
        for number, step in enumerate(writers):
            stops = [] if step == "backfill" else [0 if step in (4, "list") else number]
            await node.transact(add, 1 if step == "backfill" else step, stops)
            added += stops
        return sorted(added), sorted((await node.kv.get("tours/tea"))[field])

    added, stored = on_a_node(scenario)
    assert stored == (added if is_kept else sorted({*added}))
    assert added.count(0) == 2


# -- added and removed fields


@pytest.mark.parametrize(
    ("kind", "fields", "outcome"),
    [
        (by_name, "sold tax cents", 250),
        (by_name, "cents", 250),
        (array_like, "sold cents tax", 250),
        (array_like, "sold tax cents", 0),
        (array_like, "cents", 7),
        (named_tuple, "sold cents tax", StoredValueError),
        (named_tuple, "cents", StoredValueError),
    ],
)
def test_both_versions_read_the_price_only_if_a_field_is_added_or_removed_as_allowed(kind, fields, outcome):
    old, new = (Table("lines/", kind(names)) for names in ("sold cents", fields))

    async def main():
        node = await only_node()
        await node.table(old).set("old", old.type(sold=7, cents=250))
        await node.table(new).set("new", new.type(cents=250))
        try:
            await node.table(old).get("new")
            return (await node.table(new).get("old")).cents
        except StoredValueError:
            return StoredValueError

    assert run(main()) == outcome


def array_like_struct(name, fields):
    return defstruct(name, fields, array_like=True)


@pytest.mark.parametrize("kind", [NamedTuple, array_like_struct], ids=["NamedTuple", "array_like"])
def test_record_without_names_keeps_its_price_only_if_its_class_keeps_an_unused_field(kind):
    def rewritten(*names):
        table = Table("shop/", kind("Price", [(name, int) for name in names]))

        async def rewrite(tx):
            tx.set(table, "tea", await tx.get(table, "tea"))

        return dict(zip(names, stored_after(rewrite, [99, 250]), strict=False))

    assert rewritten("unused", "cents")["cents"] == 250
    if kind is NamedTuple:
        with pytest.raises(StoredValueError):
            rewritten("cents")
    else:
        assert rewritten("cents")["cents"] == 99


class Product(Struct):
    sold: int


class ProductWithNote(Product):
    note: str = ""


@pytest.mark.parametrize(("advice", "note"), [("wait", "fragile"), ("name it in removed", ""), ("delete first", "")])
def test_field_that_another_running_version_uses_survives_only_if_its_removal_waits(advice, note):
    theirs = Table("products/", ProductWithNote)
    ours = Table("products/", Product, removed=["note"] if advice == "name it in removed" else [])

    async def sell(tx):
        product = await tx.get(ours, "tea")
        changed = Product(product.sold + 1)
        if advice == "delete first":
            tx.delete(ours, "tea")
        else:
            copy_of(product, changed)
        tx.set(ours, "tea", changed)

    async def main():
        node = await only_node()
        await node.table(theirs).set("tea", ProductWithNote(0, "fragile"))
        await node.transact(sell)
        return await node.table(theirs).get("tea")

    assert run(main()) == ProductWithNote(1, note)


class Line(Struct):
    item: str


@pytest.mark.parametrize("is_all_new", [True, False], ids=["a new value", "a list with an item that was read"])
def test_delete_before_set_drops_the_unknown_fields_except_those_of_an_item_that_was_read(is_all_new):
    table = Table("shop/", list[Line])

    async def renew(tx):
        others = [] if is_all_new else (await tx.get(table, "tea"))[1:]
        tx.delete(table, "tea")
        tx.set(table, "tea", [Line("green"), *others])

    stored = stored_after(renew, [{"item": "green", "note": "stale"}, {"item": "black", "note": "needed"}])
    assert stored == [{"item": "green"}] + ([] if is_all_new else [{"item": "black", "note": "needed"}])


class Order(Struct):
    line: Line


@pytest.mark.parametrize(("removed", "note"), [([], "needed"), (["note"], None)], ids=["wait", "name it"])
def test_nested_field_of_a_newer_version_survives_only_if_its_name_is_not_removed(removed, note):
    table = Table("shop/", Order, removed=removed)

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
    table = Table("shop/", sale | refund, removed=[] if is_kept else ["note"])

    async def rewrite(tx):
        tx.set(table, "tea", await tx.get(table, "tea"))

    assert stored_after(rewrite, {"kind": "refund", "note": "needed"}).get("note") == note
