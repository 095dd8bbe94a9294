"""A field that a program does not change is written back as it was stored, whatever its model makes of it."""

from dataclasses import dataclass, field, replace
from decimal import Decimal

import msgspec
import pytest
from test_unknown_fields import outcome

from pyraft.service import Table, copy_of

pydantic = pytest.importorskip("pydantic")
attrs = pytest.importorskip("attrs")

LONG, LONGER = "0.12345678901234567891", "0.22345678901234567891"


@dataclass
class Cached:
    hits: int = field(default=0, init=False)


@dataclass(frozen=True, slots=True)
class Price:
    amount: float
    unit: str = "kg"


class Sparse(msgspec.Struct, omit_defaults=True):
    tries: int = 3


class SparseArray(msgspec.Struct, omit_defaults=True, array_like=True):
    name: str
    tries: int = 3


class Camel(msgspec.Struct, rename="camel"):
    unit_price: float


def model(kind):
    return pydantic.create_model("Row", visits=(int, ...), value=(kind, ...))


def struct(kind):
    return msgspec.defstruct("Row", [("visits", int), ("value", kind)])


def attrs_class(kind):
    return attrs.make_class("Row", {"visits": attrs.field(type=int), "value": attrs.field(type=kind)})


FIELDS = {
    "decimal as float": (model(float), LONG),
    "decimals in a list": (model(list[float]), [LONG, LONGER]),
    "decimals in a dict": (model(dict[str, float]), {"a": LONG}),
    "decimals in items": (model(list[Price]), [{"amount": LONG, "unit": "kg"}, {"amount": LONGER, "unit": "kg"}]),
    "decimal in a set's item": (model(frozenset[Price]), [{"amount": LONG, "unit": "kg"}]),
    "text as int": (model(int), "007"),
    "init=False": (model(Cached), {"hits": 7}),
    "large int as float": (struct(float), 2**60 + 1),
    "float as decimal": (struct(Decimal), 0.5),
    "list as set": (attrs_class(set[int]), [3, 1, 3]),
    "omit_defaults": (struct(Sparse), {"tries": 3}),
    "omit_defaults by position": (struct(SparseArray), ["a", 3]),
    "another spelling": (struct(Camel), {"unit_price": 2**60 + 1}),
}


@pytest.mark.parametrize("in_a_transaction", [True, False])
@pytest.mark.parametrize(("kind", "stored"), FIELDS.values(), ids=FIELDS)
def test_a_field_stays_as_it_was_stored_when_another_is_changed(kind, stored, in_a_transaction):
    table = Table("t/", kind)

    async def visit(tx):
        row = await tx.get(table, "a")
        row.visits += 1
        tx.set(table, "a", row)

    async def calls_visit(node):
        for _ in range(2):  # From the second read of a layout on, the comparison is deferred.
            if in_a_transaction:
                await node.transact(visit)
            else:
                row = await node.table(table).get("a")
                row.visits += 1
                await node.table(table).set("a", row)

    assert outcome(calls_visit, {"a": {"visits": 0, "value": stored}}) == {"a": {"visits": 2, "value": stored}}


@pytest.mark.parametrize(
    ("kind", "stored"), [(set[int], [3, 1]), (float, 3), (dict[str, set[int]], {"a": [3, 1]}), (list[float], [1, 2.5])]
)
def test_a_transaction_keeps_the_order_of_an_unchanged_set_and_an_int_in_a_float_field(kind, stored):
    table = Table("t/", struct(kind))

    async def visit(tx):
        row = await tx.get(table, "a")
        row.visits += 1
        tx.set(table, "a", row)

    assert repr(outcome(visit, {"a": {"visits": 0, "value": stored}})["a"]) == repr({"visits": 1, "value": stored})


def test_a_changed_field_is_written_in_the_form_of_the_model():
    table = Table("t/", model(list[Price]))

    async def change(tx):
        row = await tx.get(table, "a")
        row.value[0] = copy_of(row.value[0], Price(0.5))
        row.value.reverse()
        tx.set(table, "b", row)

    stored = {"visits": 0, "value": [{"amount": LONG}, {"amount": LONGER}]}
    assert [price["amount"] for price in outcome(change, {"a": stored})["b"]["value"]] == [LONGER, 0.5]


@pytest.mark.parametrize(("is_read", "amount"), [(True, 2**60 + 1), (False, 2.0**60)])
def test_another_object_at_the_same_key_keeps_a_stored_form_only_if_the_transaction_has_read_the_key(is_read, amount):
    table = Table("t/", Price)

    async def write(tx):
        tx.set(table, "a", replace(await tx.get(table, "a") if is_read else Price(2.0**60), unit="g"))

    assert outcome(write, {"a": {"amount": 2**60 + 1, "unit": "kg"}}) == {"a": {"amount": amount, "unit": "g"}}


def test_a_stored_form_is_not_kept_if_the_model_would_read_another_value_from_it():
    class Total(pydantic.BaseModel):
        count: int
        limit: int

        @pydantic.model_validator(mode="after")
        def cap(self):
            self.count = min(self.count, self.limit)
            return self

    table = Table("t/", Total)

    async def raise_limit(tx):
        total = await tx.get(table, "a")
        total.limit = 20
        tx.set(table, "a", total)

    assert outcome(raise_limit, {"a": {"count": 9, "limit": 5}}) == {"a": {"count": 5, "limit": 20}}
