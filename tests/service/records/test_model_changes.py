"""Removed fields, copies, migrations and second reads, for each kind of record class."""

import asyncio
from copy import copy
from dataclasses import dataclass, field, make_dataclass
from functools import cached_property
from typing import Annotated, Any
from uuid import UUID, uuid4

import msgspec
import pytest
from test_unknown_fields import ANN, BOB, JAM, TEA, Order, outcome
from typing_extensions import TypedDict

from pyraft.service import KEEP, StoredValueError, Table, UnknownFieldsError, copy_of

attrs = pytest.importorskip("attrs")
pydantic = pytest.importorskip("pydantic")


def model(extra):
    def define(**fields):
        fields = {name: (kind, ...) for name, kind in fields.items()}
        return pydantic.create_model("Record", __config__={"extra": extra}, **fields)

    return define


KINDS = {
    "dataclass": lambda **fields: make_dataclass("Record", fields.items()),
    "struct": lambda **fields: msgspec.defstruct("Record", fields.items()),
    "attrs": lambda **fields: attrs.define(type("Record", (), {"__annotations__": fields}), slots=False),
    "model": model("ignore"),
    "pydantic dataclass": lambda **fields: pydantic.dataclasses.dataclass(make_dataclass("Record", fields.items())),
    "typed dict": lambda **fields: TypedDict("Record", fields),
}
ALL_KINDS = KINDS | {
    "closed struct": lambda **fields: msgspec.defstruct("Record", fields.items(), forbid_unknown_fields=True),
    "closed model": model("forbid"),
    "open model": model("allow"),
}
each_kind = pytest.mark.parametrize("define", KINDS.values(), ids=KINDS)


def get(record, name):
    return record[name] if isinstance(record, dict) else getattr(record, name)


def put(record, **values):
    for name, value in values.items():
        if isinstance(record, dict):
            record[name] = value
        else:
            setattr(record, name, value)


@pytest.mark.parametrize(
    ("kind", "keyword", "value", "error"),
    [
        (Order, "removed", "fax", TypeError),
        (Order, "removed", None, TypeError),
        (Order, "removed", [1], TypeError),
        (Order, "removed", [""], ValueError),
        (int, "removed", ["fax"], ValueError),
        (KINDS["struct"](fax=str), "removed", ["fax"], ValueError),
    ],
)
def test_table_refuses_invalid_values_for_removed(kind, keyword, value, error):
    with pytest.raises(error, match=keyword):
        Table("t/", kind, **{keyword: value})


@pytest.mark.parametrize("is_read", [True, False])
@pytest.mark.parametrize("define", ALL_KINDS.values(), ids=ALL_KINDS)
def test_a_field_declared_removed_is_dropped_on_write_only_from_records_whose_class_lacks_it(define, is_read):
    line = define(item=str, count=int)
    order = define(note=str, lines=list[line], counts=dict[str, int])
    table = Table("t/", order, removed=["note", "fax_number"])
    kept = {"note": "kept", "counts": {"note": 1}}

    async def write(tx):
        for key in "ab":
            value = await tx.get(table, key) if is_read else order(lines=[], **kept)
            put(value, lines=[line(item="tea", count=2)])
            tx.set(table, key, value)

    stored = dict.fromkeys("ab", kept | {"lines": [TEA], "faxNumber": ""})
    assert outcome(write, stored) == dict.fromkeys("ab", kept | {"lines": [{"item": "tea", "count": 2}]})


def with_factory(kind, annotation, factory):
    """Return a class of this `kind` with a `count`, and a field `extra` whose default comes from `factory`."""
    if kind.endswith("struct"):
        fields = [("count", int), ("extra", annotation, msgspec.field(default_factory=factory))]
        return msgspec.defstruct("Record", fields, array_like=kind == "array struct")
    if kind == "attrs":
        body = {"__annotations__": {"count": int, "extra": annotation}, "extra": attrs.Factory(factory)}
        return attrs.define(type("Record", (), body))
    if kind == "model":
        return pydantic.create_model(
            "Record", count=(int, ...), extra=(annotation, pydantic.Field(default_factory=factory))
        )
    plain = make_dataclass("Record", [("count", int), ("extra", annotation, field(default_factory=factory))])
    return plain if kind == "dataclass" else pydantic.dataclasses.dataclass(plain)


WITH_FACTORIES = ["dataclass", "struct", "attrs", "model", "pydantic dataclass"]


@pytest.mark.parametrize("removed", [[], ["fax"]])
@pytest.mark.parametrize("kind", WITH_FACTORIES)
def test_backfill_of_a_default_beside_an_unknown_field_is_stored_or_refused(kind, removed):
    table = Table("t/", with_factory(kind, str, lambda: "EUR"), removed=removed)

    async def backfill(tx):
        record = await tx.get(table, "a")
        record.extra = "EUR"
        tx.set(table, "a", record)

    result = outcome(backfill, {"a": {"fax": "", "count": 1}})
    if kind == "pydantic dataclass" and not removed:
        assert all(words in str(result) for words in ("'extra' is not stored", "removed="))
    else:
        assert result == {"a": {"count": 1, "extra": "EUR"} | ({} if removed else {"fax": ""})}


@pytest.mark.parametrize("kind", ["model", "pydantic dataclass"])
def test_record_that_lacks_a_default_moves_over_one_that_differs_only_in_an_unknown_field(kind):
    table = Table("t/", with_factory(kind, str, str))

    async def move(tx):
        tx.set(table, "b", await tx.get(table, "a"))
        tx.delete(table, "a")

    stored = {"a": {"count": 1, "iban": "DE"}, "b": {"count": 1, "iban": "FR"}}
    assert outcome(move, stored) == {"b": stored["a"]}


@pytest.mark.parametrize("place", ["fields", "list", "dict"])
@pytest.mark.parametrize("kind", ["model", "pydantic dataclass"])
def test_records_that_lack_a_default_and_look_alike_change_places_within_a_value(kind, place):
    record = with_factory(kind, str, str)
    holder = {"fields": KINDS[kind](x=record, y=record), "list": list[record], "dict": dict[str, record]}[place]
    table = Table("t/", holder)

    async def swap(tx):
        value = await tx.get(table, "a")
        if place == "list":
            value.reverse()
        else:
            put(value, x=get(value, "y"), y=get(value, "x"))
        tx.set(table, "a", value)

    def stored(*ibans):
        records = [{"count": 1, "iban": iban} for iban in ibans]
        return {"a": records if place == "list" else dict(zip("xy", records, strict=True))}

    assert outcome(swap, stored("DE", "FR")) == stored("FR", "DE")


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("is_in_transaction", [False, True])
@pytest.mark.parametrize("ttl", [60, None, KEEP])
@pytest.mark.parametrize("before", [10, None])
def test_unchanged_pydantic_dataclass_without_a_default_is_written_only_if_its_expiry_changes(
    before, ttl, is_in_transaction, is_nested
):
    record, plain = with_factory("pydantic dataclass", str, str), {"count": 1, "iban": "DE"}
    table, stored = Table("t/", list[record] if is_nested else record), {"a": [plain] if is_nested else plain}

    async def write(tx):
        tx.set(table, "a", await tx.get(table, "a"), ttl=ttl)

    async def calls_write(node):
        await node.kv.set("t/a", stored["a"], ttl=before)
        records = node.table(table)
        await (node.transact(write) if is_in_transaction else records.set("a", await records.get("a"), ttl=ttl))
        await asyncio.sleep(30)
        assert await node.kv.get("t/a") == stored["a"]
        await asyncio.sleep(60)

    result = outcome(calls_write, stored)
    if ttl is KEEP or ttl is before:
        assert "changes nothing" in str(result)
    else:
        assert result == ({} if ttl else stored)


@pytest.mark.parametrize("kind", ["model", "pydantic dataclass"])
def test_unchanged_record_without_a_default_loses_a_removed_field_beside_an_unknown_one(kind):
    table = Table("t/", with_factory(kind, str, str), removed=["password"])

    async def purge(tx):
        tx.set(table, "a", await tx.get(table, "a"))

    assert outcome(purge, {"a": {"count": 1, "password": "x", "iban": "DE"}}) == {"a": {"count": 1, "iban": "DE"}}


SLIGHT_CHANGES = {
    "a default": ({}, None),
    "an order": ({"other": {"a": 1, "b": 2}}, {"b": 2, "a": 1}),
    "a type": ({"other": 1}, True),
    "a sign": ({"other": 0.0}, -0.0),
    "a validator": ({"other": [{"x": 1}, {}]}, [{"x": 1}]),
}


@pytest.mark.parametrize(("before", "after"), SLIGHT_CHANGES.values(), ids=SLIGHT_CHANGES)
@pytest.mark.parametrize("outer_kind", ["model", "pydantic dataclass"])
@pytest.mark.parametrize("kind", ["dataclass", "pydantic dataclass"])
def test_slight_change_is_stored_although_a_dataclass_beside_it_lacks_a_default(kind, outer_kind, before, after):
    inner = with_factory(kind, str, str)
    other = Annotated[Any, pydantic.AfterValidator(lambda one: list(filter(None, one)) if type(one) is list else one)]
    if outer_kind == "model":
        outer = pydantic.create_model("Outer", inner=(inner, ...), other=(other, None))
    else:
        outer = pydantic.dataclasses.dataclass(make_dataclass("Outer", [("inner", inner), ("other", other, None)]))
    table, stored = Table("t/", outer), {"inner": {"count": 1, "iban": "DE"}}

    async def change(tx):
        value = await tx.get(table, "a")
        value.other = after
        tx.set(table, "a", value)

    assert repr(outcome(change, {"a": stored | before})) == repr({"a": stored | {"other": after}})


@pytest.mark.parametrize("writes", [1, 2])
@pytest.mark.parametrize("kind", ["model", "pydantic dataclass"])
def test_update_adds_no_default_to_what_may_be_another_class_of_a_newer_union(kind, writes):
    table = Table("t/", with_factory(kind, str, str))

    async def update(tx):
        for _ in range(writes):
            record = await tx.get(table, "a")
            record.count += 1
            tx.set(table, "a", record)

    assert outcome(update, {"a": {"count": 0, "iban": "DE"}}) == {"a": {"count": writes, "iban": "DE"}}


@pytest.mark.parametrize("place", ["alone", "beside an unknown field", "in a list"])
@pytest.mark.parametrize("kind", [*WITH_FACTORIES, "array struct"])
def test_record_that_lacks_a_field_with_a_varying_default_is_refused_but_can_be_replaced(kind, place):
    record = with_factory(kind, UUID, uuid4)
    stored = [1] if kind == "array struct" else {"count": 1} | ({"fax": ""} if "unknown" in place else {})
    table, stored = (Table("t/", list[record]), [stored]) if place == "in a list" else (Table("t/", record), stored)

    async def read(tx):
        await tx.get(table, "a")

    async def calls_get(node):
        await node.table(table).get("a")

    async def calls_replace(node):
        await node.table(table).delete("a")
        await node.table(table).set("a", new := [record(count=2)] if place == "in a list" else record(count=2))
        assert await node.table(table).get("a") == new

    for function in (read, calls_get):
        refusal = outcome(function, {"a": stored})
        assert type(refusal) is StoredValueError
        assert "lacks Record.extra" in str(refusal)
    assert outcome(calls_replace, {"a": stored}).keys() == {"a"}


@pytest.mark.parametrize("kind", WITH_FACTORIES)
def test_field_with_a_varying_default_is_read_under_another_spelling(kind):
    id = uuid4()

    async def read(tx):
        assert (await tx.get(Table("t/", with_factory(kind, UUID, uuid4)), "a")).extra == id

    stored = {"a": {"count": 1, "Extra": str(id)}}
    assert outcome(read, stored) == stored


@each_kind
@pytest.mark.parametrize("statement", [None, "copy_of", "delete"])
def test_a_moved_copy_of_a_record_with_unknown_fields_is_refused_unless_the_program_says_what_it_is(define, statement):
    table = Table("t/", define(item=str, count=int))

    async def move_copies(tx):
        for key, line in (await tx.items(table)).items():
            tx.delete(table, key)
            if statement == "delete":
                tx.delete(table, key.upper())
            tx.set(table, key.upper(), copy_of(line, copy(line)) if statement == "copy_of" else copy(line))

    result = outcome(move_copies, {"a": TEA, "b": JAM})
    if statement is None:
        assert all(way in str(result) for way in ("'note'", "copy_of", "tx.delete", "removed="))
    elif statement == "copy_of":
        assert result == {"A": TEA, "B": JAM}
    else:
        assert result == {"A": {"item": "tea", "count": 1}, "B": {"item": "jam", "count": 2}}


@each_kind
@pytest.mark.parametrize("is_read", [True, False])
def test_a_new_object_never_inherits_the_unknown_fields_of_the_record_that_it_overwrites(define, is_read):
    table = Table("t/", define(item=str, count=int))

    async def write(tx):
        if is_read:
            await tx.get(table, "a")
        tx.set(table, "a", table.type(item="tea", count=1))

    assert outcome(write, {"a": TEA}).fields == ("note",)


@each_kind
def test_a_stated_copy_keeps_unknown_fields_outside_a_transaction(define):
    line = define(item=str, count=int)

    async def calls_update(node):
        table = node.table(Table("t/", line))
        for _ in range(3):  # From the second read of a layout on, the comparison is deferred.
            old = await table.get("a")
            await table.set("a", copy_of(old, line(item="tea", count=get(old, "count") + 1)))

    assert outcome(calls_update, {"a": TEA}) == {"a": TEA | {"count": 4}}


def test_a_copy_keeps_unknown_fields_if_it_overwrites_its_unchanged_original_in_the_same_transaction():
    table = Table("t/", Order)

    async def move_copies(tx):
        for key, value in (await tx.items(table)).items():
            tx.delete(table, key)
            tx.set(table, key.upper(), value)
            tx.set(table, key.upper(), copy(value))

    assert outcome(move_copies) == {"A": ANN, "B": BOB}


@each_kind
@pytest.mark.parametrize("in_a_list", [True, False])
@pytest.mark.parametrize("is_stated", [True, False])
@pytest.mark.parametrize("more", [{}, {"age": 36}])
def test_converting_a_record_that_has_unknown_fields_to_a_new_class_needs_copy_of(define, more, is_stated, in_a_list):
    old, new = define(id=int, name=str), define(id=int, first=str)

    def wrap(record):
        return [record] if in_a_list else record

    async def migrate(tx):
        before, after = await tx.get(Table("t/", list[old] if in_a_list else old), "a"), new(id=1, first="Ada")
        if is_stated:
            copy_of(before[0] if in_a_list else before, after)
        tx.set(Table("t/", list[new] if in_a_list else new), "a", wrap(after))

    result = outcome(migrate, {"a": wrap({"id": 1, "name": "Ada L"} | more)})
    if more and not is_stated:
        assert type(result) is UnknownFieldsError
    else:
        assert result == {"a": wrap({"id": 1, "first": "Ada"} | more)}


@each_kind
def test_overwriting_a_record_that_the_class_cannot_read_is_refused_if_no_other_class_has_read_it(define):
    table = Table("t/", define(id=int, first=str))

    async def write(tx):
        await tx.get(Table("t/", define(id=int, name=str)), "b")
        tx.set(table, "a", table.type(id=1, first="Ada"))

    assert outcome(write, {key: {"id": 1, "name": "Ada L"} for key in "ab"}).fields == ("name",)


@each_kind
def test_list_items_keep_unknown_fields_when_a_transaction_writes_then_mutates_and_rereads_their_record(define):
    table = Table("t/", define(lines=list[define(item=str, count=int)]))

    async def change_each(tx):
        for key in "aabb":
            order = await tx.get(table, key)
            lines = get(order, "lines")
            put(lines[0], item="oil", count=9)
            lines.reverse()
            tx.set(table, key, order)
            lines.clear()

    expected = {"lines": [line | {"item": "oil", "count": 9} for line in (TEA, JAM)]}
    assert outcome(change_each, {key: {"lines": [TEA, JAM]} for key in "ab"}) == dict.fromkeys("ab", expected)


@each_kind
def test_list_items_keep_unknown_fields_after_the_record_that_held_them_is_garbage_collected(define):
    line = define(item=str, count=int)
    table = Table("t/", define(lines=list[line]))

    async def calls_collect(node):
        lines = [get(order, "lines").pop() for order in (await node.table(table).items()).values()]
        await node.table(Table("t/", list[line])).set("c", lines)

    assert outcome(calls_collect, {"a": {"lines": [TEA, JAM]}, "b": {"lines": [JAM, TEA]}})["c"] == [JAM, TEA]


def test_items_reads_camel_case_names_into_snake_case_fields_in_every_record():
    table = Table("t/", msgspec.defstruct("Show", [("id", int), ("seats_left", int, 0)], omit_defaults=True))

    async def read(tx):
        assert [show.seats_left for show in (await tx.items(table)).values()] == [0, 1, 2]

    stored = {"a": {"id": 1, "hall": 1}, "b": {"id": 1, "seatsLeft": 1}, "c": {"id": 1, "seatsLeft": 2}}
    assert outcome(read, stored) == stored


@pytest.mark.parametrize("name", ["dataclass", "attrs", "pydantic dataclass"])
def test_writing_a_record_with_an_undeclared_attribute_logs_one_warning(name, caplog):
    kind = KINDS[name](id=int)
    table = Table("t/", list[kind])

    async def write(tx):
        user = kind(id=1)
        user.visits = 1
        tx.set(table, "a", [user, user])

    assert [user["id"] for user in outcome(write, {})["a"]] == [1, 1]
    assert caplog.text.count("Record.visits") == 1


def test_writing_a_record_logs_no_warning_for_attributes_from_post_init_or_cached_property(caplog):
    @dataclass
    class Square:
        side: int = 2

        def __post_init__(self):
            self.around = 4 * self.side
            self.marker = object()

        @cached_property
        def area(self):
            return self.side**2

    async def write(tx):
        square = Square()
        assert square.area == 4
        tx.set(Table("t/", Square), "a", square)

    assert outcome(write, {}) == {"a": {"side": 2}}
    assert "no field" not in caplog.text
