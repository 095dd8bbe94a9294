"""Minimal cases of unknown and renamed record fields, reduced from randomly generated applications."""

from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, replace

import msgspec
import pytest

from pyraft.service import Service, Table, UnknownFieldsError, copy_of
from rafttest.service import run, start_cluster

pydantic = pytest.importorskip("pydantic")
CAMEL = pydantic.ConfigDict(
    alias_generator=pytest.importorskip("pydantic.alias_generators").to_camel, populate_by_name=True
)


@dataclass
class Buyer:
    name: str


@dataclass
class Order:
    item: str
    buyer: Buyer


orders = Table("t/", Order)


def after(stored, function):
    """Return the stored values after a transaction."""

    async def main():
        node = (await start_cluster(Service(), size=1, replay=False))[1].node
        for key, value in stored.items():
            await node.kv.set(f"t/{key}", value)
        await node.transact(function)
        return {key.removeprefix("t/"): value for key, value in (await node.kv.items("t/")).items()}

    return run(main())


ANN_AND_BOB = {
    "a": {"item": "tea", "buyer": {"name": "Ann"}},
    "b": {"item": "rice", "buyer": {"name": "Bob", "phone": "of Bob"}},
}


def test_swapped_nested_records_each_keep_their_own_unknown_fields():
    async def swap(tx):
        a, b = await tx.get(orders, "a"), await tx.get(orders, "b")
        a.buyer, b.buyer = b.buyer, a.buyer
        tx.set(orders, "a", a)
        tx.set(orders, "b", b)

    stored = after(ANN_AND_BOB, swap)
    assert (stored["a"]["buyer"], stored["b"]["buyer"]) == ({"name": "Bob", "phone": "of Bob"}, {"name": "Ann"})


def test_an_unchanged_nested_record_does_not_inherit_the_unknown_fields_of_the_record_it_replaces():
    async def hand_over(tx):
        a, b = await tx.get(orders, "a"), await tx.get(orders, "b")
        b.buyer = a.buyer
        a.item = "coffee"
        tx.set(orders, "a", a)
        tx.set(orders, "b", b)

    assert after(ANN_AND_BOB, hand_over)["b"]["buyer"] == {"name": "Ann"}


def test_a_changed_nested_record_does_not_inherit_the_unknown_fields_of_the_record_it_replaces():
    async def hand_over(tx):
        a, b = await tx.get(orders, "a"), await tx.get(orders, "b")
        a.buyer.name = "Anna"
        b.buyer = a.buyer
        tx.set(orders, "b", b)

    assert after(ANN_AND_BOB, hand_over)["b"]["buyer"] == {"name": "Anna"}


def test_a_copied_record_keeps_its_own_unknown_fields_when_edited_to_equal_another_record():
    stored = {key: {"item": item, "buyer": {"name": "Ann"}, "note": key} for key, item in (("a", "tea"), ("b", "rice"))}

    async def change(tx):
        a, b = await tx.get(orders, "a"), await tx.get(orders, "b")
        tx.set(orders, "a", copy_of(a, replace(a, item="rice")))
        tx.set(orders, "b", copy_of(b, replace(b, item="salt")))

    assert [(order["item"], order["note"]) for order in after(stored, change).values()] == [
        ("rice", "a"),
        ("salt", "b"),
    ]


def test_swapping_stated_deep_copies_of_two_records_keeps_the_unknown_fields_of_unchanged_nested_records():
    stored = {key: order | {"currency": "EUR"} for key, order in ANN_AND_BOB.items()}

    async def swap(tx):
        a, b = await tx.get(orders, "a"), await tx.get(orders, "b")
        tx.set(orders, "a", copy_of(b, deepcopy(b)))
        tx.set(orders, "b", copy_of(a, deepcopy(a)))

    assert after(stored, swap) == {"a": stored["b"], "b": stored["a"]}


def test_a_renamed_attribute_reads_its_old_value_through_an_alias_in_a_camel_case_model():
    class Old(pydantic.BaseModel):
        model_config = CAMEL
        hit_count: int = 0

    class New(pydantic.BaseModel):
        model_config = CAMEL
        visit_total: int = pydantic.Field(0, alias="hitCount")

    async def main():
        node = (await start_cluster(Service(), size=1, replay=False))[1].node
        await node.table(Table("t/", Old)).set("a", Old(hit_count=7))
        return await node.table(Table("t/", New)).get("a")

    assert run(main()).visit_total == 7


class Counter(msgspec.Struct):
    hit_count: int


def test_a_copy_of_a_record_stored_with_camel_case_field_names_keeps_its_unknown_fields():
    counters = Table("t/", Counter)

    async def write(tx):
        tx.set(counters, "a", copy_of(await tx.get(counters, "a"), Counter(2)))

    assert after({"a": {"hitCount": 1, "giftNote": "fragile"}}, write) == {"a": {"hitCount": 2, "giftNote": "fragile"}}


def test_overwriting_a_record_after_renaming_a_required_field_never_stores_both_field_names():
    @dataclass
    class Page:
        path: str
        hit_count: int

    async def write(tx):
        tx.set(Table("t/", Page), "a", Page("/", 2))

    with suppress(UnknownFieldsError):
        assert len(after({"a": {"path": "/", "Hits": 1}}, write)["a"]) == 2
