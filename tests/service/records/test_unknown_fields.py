"""A transaction keeps the stored fields that its record class does not know, or else writes nothing."""

import asyncio
import gc
import json
import weakref
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field, replace
from typing import Annotated, NamedTuple, NewType, TypedDict

import msgspec
import pytest

from pyraft.service import Service, StoredValueError, Table, UnknownFieldsError, copy_of
from pyraft.service.records.origins import ORIGINS
from rafttest.service import run, start_cluster

pydantic = pytest.importorskip("pydantic")


@dataclass
class Line:
    item: str
    count: int


@dataclass
class Order:
    customer: str
    status: str
    total: int
    lines: list[Line] = field(default_factory=list)


@dataclass
class Account:
    balance: int


def order(customer, total, *lines, **more):
    return {"customer": customer, "status": "open", "total": total, "lines": list(lines), **more}


TEA, JAM = {"item": "tea", "count": 1, "note": "green"}, {"item": "jam", "count": 2, "note": "plum"}
ANN, BOB = order("Ann", 10, TEA, JAM, address="A"), order("Bob", 20, address="B")
ORDERS = Table("t/", Order)


def outcome(function, stored=None):
    """Return the plain values after `function` has run as a transaction, or else the error that it has raised."""
    stored = {"a": ANN, "b": BOB} if stored is None else stored

    async def main():
        node = (await start_cluster(Service(), size=1, replay=False))[1].node
        for key, plain in stored.items():
            await node.kv.set(f"t/{key}", plain)
        try:
            await (function(node) if function.__name__.startswith("calls_") else node.transact(function))
        except (UnknownFieldsError, StoredValueError) as error:
            assert await node.kv.items("t/") == {f"t/{key}": plain for key, plain in stored.items()}
            return error
        return {key[2:]: plain for key, plain in (await node.kv.items("t/")).items()}

    return run(main())


CASES = {}


def gives(expected, stored=None):
    def note(function):
        CASES[function.__name__] = (function, stored, expected)

    return note


@gives({"c": ANN, "b": BOB})
async def move(tx):
    tx.set(ORDERS, "c", await tx.get(ORDERS, "a"))
    tx.delete(ORDERS, "a")


@gives(UnknownFieldsError)
async def move_a_changed_copy(tx):
    tx.set(ORDERS, "c", replace(deepcopy(await tx.get(ORDERS, "a")), status="paid"))
    tx.delete(ORDERS, "a")


@gives({"c": ANN | {"status": "paid"}, "b": BOB})
async def move_a_stated_copy(tx):
    value = await tx.get(ORDERS, "a")
    tx.set(ORDERS, "c", copy_of(value, replace(deepcopy(value), status="paid")))
    tx.delete(ORDERS, "a")


@gives(UnknownFieldsError)
async def change_an_item_of_a_deep_copy(tx):
    value = await tx.get(ORDERS, "a")
    copied = copy_of(value, deepcopy(value))
    copied.lines[0].count += 1
    tx.set(ORDERS, "a", copied)


@gives({"a": ANN | {"lines": [TEA | {"count": 2}, JAM]}, "b": BOB})
async def change_a_stated_item_of_a_deep_copy(tx):
    value = await tx.get(ORDERS, "a")
    copied = copy_of(value, deepcopy(value))
    copy_of(value.lines[0], copied.lines[0]).count += 1
    tx.set(ORDERS, "a", copied)


@gives({"a": ANN, "b": BOB | {"total": 22}})
async def copy_what_the_transaction_has_written(tx):
    for _ in range(2):
        value = await tx.get(ORDERS, "b")
        tx.set(ORDERS, "b", copy_of(value, replace(value, total=value.total + 1)))


@gives({"a": ANN, "b": BOB, "c": BOB | {"total": 2}})
async def calls_copy_a_copy(node):
    first = await node.table(ORDERS).get("b")
    second = copy_of(first, replace(first, total=1))
    await node.table(ORDERS).set("c", copy_of(second, replace(second, total=2)))


@gives({"a": order("Bob", 1)}, {"a": ANN, "b": order("Bob", 20)})
async def move_a_stated_copy_of_a_record_without_any(tx):
    value = await tx.get(ORDERS, "b")
    tx.set(ORDERS, "a", copy_of(value, replace(value, total=1)))
    tx.delete(ORDERS, "b")


@gives(UnknownFieldsError)
async def state_that_two_new_objects_are_copies_of_each_other(tx):
    first, second = Order("Cy", "open", 5), Order("Di", "open", 6)
    tx.set(ORDERS, "b", copy_of(copy_of(first, second), first))


@gives({"d": ANN, "b": BOB})
async def move_twice(tx):
    for source, target in ("ac", "cd"):
        tx.set(ORDERS, target, await tx.get(ORDERS, source))
        tx.delete(ORDERS, source)


@gives({"c": ANN, "b": BOB})
async def calls_move(node):
    value = await node.table(ORDERS).get("a")
    await node.table(ORDERS).delete("a")
    await node.table(ORDERS).set("c", value)


@gives({"a": ANN | {"address": "newer", "total": 11}, "b": BOB})
async def calls_write_back_what_has_changed_meanwhile(node):
    value = await node.table(ORDERS).get("a")
    await node.kv.set("t/a", ANN | {"address": "newer"})
    value.total += 1
    await node.table(ORDERS).set("a", value)


@gives({"a": order("Bob", 20), "b": ANN}, {"a": ANN, "b": order("Bob", 20)})
async def swap_with_a_record_without_any(tx):
    both = await tx.items(ORDERS)
    tx.set(ORDERS, "a", both["b"])
    tx.set(ORDERS, "b", both["a"])


@gives(UnknownFieldsError)
async def swap_copies(tx):
    both = await tx.items(ORDERS)
    tx.set(ORDERS, "a", replace(both["b"], total=1))
    tx.set(ORDERS, "b", replace(both["a"], total=2))


@gives(UnknownFieldsError, {"a": {"balance": 50_000, "tax": 1}, "b": {"balance": 50_001, "tax": 2}})
async def transfer_that_looks_like_a_swap(tx):
    accounts = Table("t/", Account)
    both = await tx.items(accounts)
    tx.set(accounts, "a", Account(both["a"].balance + 1))
    tx.set(accounts, "b", Account(both["b"].balance - 1))


@gives(UnknownFieldsError, {"a": {"balance": 1, "tax": 1}, "b": {"balance": 2, "tax": 2}})
async def swap_copies_that_leave_no_trace(tx):
    accounts = Table("t/", Account)
    both = await tx.items(accounts)
    tx.set(accounts, "a", replace(both["b"]))
    tx.set(accounts, "b", replace(both["a"]))


@gives(UnknownFieldsError)
async def fresh_object(tx):
    tx.set(ORDERS, "a", Order("Cy", "open", 5))


@gives({"a": ANN, "b": order("Cy", 5), "c": BOB})
async def fresh_object_where_the_record_has_left(tx):
    tx.set(ORDERS, "c", await tx.get(ORDERS, "b"))
    tx.set(ORDERS, "b", Order("Cy", "open", 5))


@gives({"a": ANN, "b": order("Cy", 5), "c": BOB})
async def fresh_object_after_a_delete(tx):
    tx.set(ORDERS, "c", await tx.get(ORDERS, "b"))
    tx.delete(ORDERS, "b")
    tx.set(ORDERS, "b", Order("Cy", "open", 5))


@gives({"a": ANN, "b": BOB})
async def delete_first(tx):
    value = await tx.get(ORDERS, "a")
    tx.delete(ORDERS, "a")
    tx.set(ORDERS, "a", value)


@gives({"b": BOB, "c": order("Cy", 5)})
async def delete_both_keys_and_create_another(tx):
    tx.delete(ORDERS, "a")
    tx.delete(ORDERS, "c")
    tx.set(ORDERS, "c", Order("Cy", "open", 5))


@gives({"b": BOB, "c": {"balance": 1}})
async def delete_one_and_create_a_record_of_another_class(tx):
    tx.delete(ORDERS, "a")
    tx.set(Table("t/", Account), "c", Account(1))


@gives(UnknownFieldsError)
async def convert_to_a_class_without_a_common_field(tx):
    tx.set(Table("t/", Account), "b", Account((await tx.get(ORDERS, "b")).total))


@gives({"a": ANN, "c": {"balance": 20, "address": "B"}})
async def move_a_stated_copy_of_another_class(tx):
    value = await tx.get(ORDERS, "b")
    tx.delete(ORDERS, "b")
    tx.set(Table("t/", Account), "c", copy_of(value, Account(value.total)))


@gives(UnknownFieldsError)
async def fresh_object_over_a_changed_write(tx):
    value = await tx.get(ORDERS, "b")
    value.status = "expired"
    tx.set(ORDERS, "b", value)
    tx.set(ORDERS, "b", Order("Cy", "open", 5))


@gives(UnknownFieldsError)
async def fresh_item_that_equals_a_stored_one(tx):
    value = await tx.get(ORDERS, "a")
    value.lines[0] = Line("tea", 1)
    tx.set(ORDERS, "a", value)


@gives(UnknownFieldsError)
async def delete_one_and_create_another(tx):
    tx.delete(ORDERS, "a")
    tx.set(ORDERS, "c", Order("Cy", "open", 5))


@gives({"a": ANN, "b": BOB, "c": order("Bob", 5)})
async def copy_beside_its_original(tx):
    tx.set(ORDERS, "c", replace(await tx.get(ORDERS, "b"), total=5))


@gives({"a": ANN, "b": BOB, "c": BOB | {"total": 5}})
async def copy_after_the_object(tx):
    tx.set(ORDERS, "c", value := await tx.get(ORDERS, "b"))
    tx.set(ORDERS, "c", replace(value, total=5))


@gives({"a": ANN | {"lines": [JAM | {"count": 7}, {"item": "oil", "count": 9}]}, "b": BOB | {"lines": [TEA]}})
async def change_and_move_items(tx):
    both = await tx.items(ORDERS)
    both["b"].lines.append(both["a"].lines.pop(0))
    both["a"].lines[0].count = 7
    both["a"].lines.append(Line("oil", 9))
    for key, value in both.items():
        tx.set(ORDERS, key, value)


@gives({"a": ANN | {"lines": [JAM | {"count": 3}, TEA | {"count": 2}]}, "b": BOB})
async def copy_items(tx):
    value = await tx.get(ORDERS, "a")
    lines = [copy_of(line, replace(line, count=line.count + 1)) for line in value.lines[::-1]]
    tx.set(ORDERS, "a", copy_of(value, replace(value, lines=lines)))


@gives(UnknownFieldsError)
async def fresh_item_that_may_be_a_changed_one(tx):
    tx.set(ORDERS, "a", Order("Ann", "open", 10, [Line("tea", 5), Line("jam", 2)]))


class Closed(pydantic.BaseModel, extra="forbid"):
    balance: int


@gives(UnknownFieldsError, {"a": {"balance": 1, "tax": 1}})
async def class_that_forbids_them(tx):
    tx.set(Table("t/", Closed), "a", Closed(balance=2))


class Plain(pydantic.BaseModel):
    seats_left: int = 0


class Camel(Plain, alias_generator=pytest.importorskip("pydantic.alias_generators").to_camel): ...


class Short(pydantic.BaseModel):
    seats_left: int = pydantic.Field(0, alias="left")


class Migrating(pydantic.BaseModel):
    seats_left: int = 0

    @pydantic.model_validator(mode="before")
    @classmethod
    def take_the_old_name(cls, plain):
        return {"seats_left": plain.get("free", 0)} | plain


class CamelStruct(msgspec.Struct, rename="camel"):
    seats_left: int = 0


@pytest.mark.parametrize(
    ("kind", "stored", "expected"),
    [
        (Camel, {"seats_left": 9}, {"seats_left": 8}),
        (Camel, {"seatsLeft": 9}, {"seatsLeft": 8}),
        (Camel, {"seatsLeft": 9, "seats_left": 100}, {"seatsLeft": 8}),
        (Short, {"seats_left": 9}, {"seats_left": 8}),
        (Short, {"left": 9}, {"left": 8}),
        (Migrating, {"free": 9}, {"free": 8}),
        (Plain, {"seatsLeft": 9, "seats_left": 9}, UnknownFieldsError),
        (Plain, {"seatsLeft": 5, "seats_left": 9}, UnknownFieldsError),
        (Plain, {"seatsLeft": 9}, {"seatsLeft": 8}),
        (CamelStruct, {"seats_left": 9}, {"seats_left": 8}),
    ],
)
def test_updated_and_new_records_use_the_stored_spelling_of_a_field_name(kind, stored, expected):
    table = Table("t/", kind)

    async def sell(tx):
        show = await tx.get(table, "a")
        show.seats_left -= 1
        tx.set(table, "a", show)
        new = kind()
        new.seats_left = 8
        tx.set(table, "b", new)

    result = outcome(sell, {"a": stored})
    assert type(result) is expected if isinstance(expected, type) else result == {"a": expected, "b": expected}


class Tag(pydantic.BaseModel):
    text: str


class Tidy(pydantic.BaseModel):
    count: int
    tags: list[Tag]

    @pydantic.field_validator("tags")
    @classmethod
    def lower_and_sort(cls, tags):
        return sorted((Tag(text=tag.text.lower().replace("ä", "ae")) for tag in tags), key=lambda tag: tag.text)


class Flat(pydantic.BaseModel):
    count: int = pydantic.Field(validation_alias=pydantic.AliasPath("inner", "count"))


class Packed(pydantic.BaseModel):
    count: int
    tag: pydantic.Json[Tag]


class Card(pydantic.BaseModel):
    count: int
    digits: str = ""


@pytest.mark.parametrize(
    ("kind", "stored", "expected"),
    [
        (
            Tidy,
            {"count": 1, "tags": [{"text": "B", "rank": 2}, {"text": "A", "rank": 1}]},
            {"count": 2, "tags": [{"text": "A", "rank": 1}, {"text": "B", "rank": 2}]},
        ),
        (Tidy, {"count": 1, "tags": [{"text": "bä", "rank": 2}, {"text": "ä", "rank": 1}]}, UnknownFieldsError),
        (Flat, {"inner": {"count": 1}}, {"count": 2}),
        (Flat, {"inner": {"count": 1, "rank": 1}}, UnknownFieldsError),
        (Packed, {"count": 1, "tag": '{"text": "a", "rank": 1}'}, UnknownFieldsError),
        (Packed, {"count": 1, "tag": '{"text": "a"}'}, {"count": 2, "tag": '{"text": "a"}'}),
        (Card, {"count": 1, "iban": "DE"}, {"count": 2, "iban": "DE"}),
        (Card, {"count": 1, "digits": "1", "Digits": "1"}, {"count": 2, "digits": "1", "Digits": "1"}),
    ],
    ids=["sorted", "sorted beyond telling", "path", "path with more", "text with more", "text", "new member", "twin"],
)
def test_a_model_that_restructures_stored_data_keeps_unknown_fields_or_raises_unknown_fields_error(
    kind, stored, expected
):
    async def count(tx):
        value = await tx.get(Table("t/", kind), "a")
        value.count += 1
        tx.set(Table("t/", kind), "a", value)

    result = outcome(count, {"a": stored})
    assert type(result) is expected if expected is UnknownFieldsError else result == {"a": expected}


@dataclass
class Show:
    seats_left: int
    prices: dict[str, int]


@pytest.mark.parametrize("kind", [list[Show], dict[str, Show | None]])
def test_camel_case_is_converted_for_required_field_names_but_not_for_dict_keys(kind):
    table = Table("t/", kind)

    def stored(seats):
        show = {"seatsLeft": seats, "prices": {"seatsLeft": 1}}
        return {"a": [show] if kind == list[Show] else {"Prices": show}}

    async def sell(tx):
        shows = await tx.get(table, "a")
        show = shows[0 if kind == list[Show] else "Prices"]
        assert show == Show(9, {"seatsLeft": 1})
        show.seats_left -= 1
        tx.set(table, "a", shows)

    assert outcome(sell, stored(9)) == stored(8)


WRAPPERS = {
    "list": (lambda kind: list[kind], lambda plain: [plain]),
    "tuple": (lambda kind: tuple[int, kind], lambda plain: [1, plain]),
    "dict": (lambda kind: dict[str, kind], lambda plain: {"one": plain}),
    "optional": (lambda kind: kind | None, lambda plain: plain),
    "annotated": (lambda kind: Annotated[kind, "note"], lambda plain: plain),
    "new type": (lambda kind: NewType("Outer", kind), lambda plain: plain),
    "named tuple": (lambda kind: NamedTuple("Outer", [("one", kind)]), lambda plain: [plain]),
    "typed dict": (lambda kind: TypedDict("Outer", {"one": kind}), lambda plain: {"one": plain}),
    "array": (lambda kind: msgspec.defstruct("Outer", [("one", kind)], array_like=True), lambda plain: [plain]),
    "root": (lambda kind: pydantic.RootModel[kind], lambda plain: plain),
}


async def write_back(tx, kind):
    tx.set(Table("t/", kind), "a", await tx.get(Table("t/", kind), "a"))


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_rewriting_a_record_nested_in_another_type_keeps_its_camel_case_names_and_unknown_fields(wrapper):
    kind_around, plain_around = WRAPPERS[wrapper]
    stored = {"a": plain_around({"seatsLeft": 9, "prices": {}, "hall": 1})}
    assert outcome(lambda tx: write_back(tx, kind_around(Show)), stored) == stored


@pytest.mark.parametrize("wrapper", ["list", "tuple", "dict", "optional"])
def test_rewriting_json_text_with_nested_unknown_fields_is_refused(wrapper):
    kind_around, plain_around = WRAPPERS[wrapper]
    kind = pydantic.create_model("Outer", text=(pydantic.Json[kind_around(Tag)], ...))
    stored = {"a": {"text": " " + json.dumps(plain_around({"text": "a", "rank": 1}))}}
    assert type(outcome(lambda tx: write_back(tx, kind), stored)) is UnknownFieldsError


@pytest.mark.parametrize("name", CASES)
def test_a_transaction_keeps_unknown_fields_with_their_record_or_raises_unknown_fields_error(name):
    function, stored, expected = CASES[name]
    result = outcome(function, stored)
    assert type(result) is expected if expected is UnknownFieldsError else result == expected


@pytest.mark.parametrize("name", [name for name in CASES if not name.startswith("calls_")])
def test_a_transaction_preserves_unknown_fields_the_same_way_if_it_also_writes_to_a_second_table(name):
    function, stored, expected = CASES[name]

    @dataclass
    class Entry:
        text: str

    async def with_a_journal(tx):
        tx.set(Table("journal/", Entry), "first", Entry("begun"))
        await function(tx)
        tx.set(Table("journal/", Entry), "last", Entry("done"))

    result = outcome(with_a_journal, stored)
    assert type(result) is expected if expected is UnknownFieldsError else result == expected


@pytest.mark.parametrize("name", [name for name in CASES if not name.startswith("calls_")])
def test_the_last_write_of_a_key_wins_even_if_its_value_is_not_a_record(name):
    function, stored, _ = CASES[name]

    async def with_numbers_at_the_end(tx):
        await function(tx)
        for key in "abcd":
            tx.set(Table("t/", int), key, 7)

    result = outcome(with_numbers_at_the_end, stored)
    assert [result[key] for key in "abcd"] == [7] * 4


@pytest.mark.parametrize("in_one_transaction", [True, False])
def test_copying_a_record_is_refused_if_its_unknown_fields_cannot_be_kept(in_one_transaction):
    table = Table("t/", pydantic.create_model("Outer", text=(pydantic.Json[Tag], ...)))

    async def copy(tx):
        tx.set(table, "b", await tx.get(table, "a"))

    async def calls_copy(node):
        await node.table(table).set("b", await node.table(table).get("a"))

    stored = {"a": {"text": json.dumps({"text": "a", "rank": 1})}}
    assert type(outcome(copy if in_one_transaction else calls_copy, stored)) is UnknownFieldsError


@pytest.mark.parametrize("before", [None, {"balance": 0}, {"balance": 0, "tax": 1}], ids=["absent", "old", "new"])
@pytest.mark.parametrize("in_a_transaction", [True, False])
def test_a_write_without_a_read_never_drops_the_field_that_a_newer_program_writes_meanwhile(before, in_a_transaction):
    accounts = Table("t/", Account)

    async def write(tx, key):
        tx.set(accounts, key, Account(5))

    async def main():
        cluster = await start_cluster(Service(), size=1, replay=False)
        old, new = cluster.client(), cluster[1]
        outcomes = set()
        for milliseconds in range(12):
            key = str(milliseconds)
            if before is not None:
                await new.kv.set(f"t/{key}", before)
            call = old.transact(write, key) if in_a_transaction else old.table(accounts).set(key, Account(5))
            writing = asyncio.ensure_future(call)
            await asyncio.sleep(milliseconds / 1000)
            await new.kv.set(f"t/{key}", {"balance": 7, "tax": 2})
            with suppress(UnknownFieldsError):
                await writing
            assert await new.kv.get(f"t/{key}") == {"balance": 7, "tax": 2}, milliseconds
            outcomes.add(type(writing.exception()))
        assert UnknownFieldsError in outcomes
        assert (type(None) in outcomes) == ("tax" not in (before or {})), "the rival must also write after the commit"

    run(main())


def test_a_record_that_keeps_unknown_fields_expires_like_any_other():
    async def calls_write_with_ttl(node):
        table = node.table(ORDERS)
        await table.set("a", await table.get("a"), ttl=1)
        assert await node.kv.get("t/a") == ANN
        await asyncio.sleep(2)

    assert outcome(calls_write_with_ttl) == {"b": BOB}


@pytest.mark.parametrize("kind", [Account, msgspec.defstruct("Account", [("balance", int)])])
def test_unknown_fields_of_a_record_stay_in_memory_only_while_the_program_references_that_record(kind):
    async def calls_read(node):
        table = node.table(Table("t/", kind))
        kept = await table.get("a")
        for _ in range(70):
            await table.get("a")
        await table.set("b", kept)

    plain = {"balance": 1, "tax": 1}
    assert outcome(calls_read, {"a": plain}) == {"a": plain, "b": plain}
    gc.collect()
    assert any(ORIGINS.is_empty() for _ in range(20))


@pytest.mark.slow
def test_listing_many_records_leaves_no_dead_weak_references():
    def count_references():
        gc.collect()
        return sum(issubclass(type(one), weakref.ref) and one() is None for one in gc.get_objects())

    async def calls_list(node):
        before = count_references()
        assert len(await node.table(Table("t/", Account)).items()) == 100
        await asyncio.sleep(1)
        assert count_references() - before < 10

    outcome(calls_list, {str(number): {"balance": 1, "tax": 1} for number in range(100)})
